// SPDX-License-Identifier: GPL-2.0
//! Relays each connection to a new process, as if that had accepted it at home and then migrated.

use crate::link::Hosts;
use anyhow::Context;
use anyhow::Result;
use pmig_relay::flow::Flow;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Order;
use pmig_relay::program::Spawned;
use pmig_relay::setup::DeputySetup;
use pmig_relay::setup::Job;
use pmig_relay::setup::ProxySetup;
use pmig_relay::setup::RelayState;
use pmig_relay::setup::Setup;
use pmig_relay::spec::ChannelSpec;
use pmig_relay::spec::Endpoint;
use pmig_wire::netlink::DEPUTY_VARIABLE;
use std::io::BufRead;
use std::io::BufReader;
use std::net::TcpListener;
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::process::Child;
use std::process::Command;
use std::process::Stdio;

/// Starts a command on the socket that is standard error, prints its PID, and becomes its proxy.
const PROXY: &str = r#"sh -c "$1" <&2 >&2 & echo $!; exec "$2" 2>/dev/null"#;

pub(crate) fn serve(hosts: &Hosts, address: &str, command: &str) -> Result<()> {
    for connection in TcpListener::bind(address)?.incoming() {
        let mut proxy = relay(hosts, connection?, command)?;
        std::thread::spawn(move || proxy.wait());
    }
    Ok(())
}

/// Returns the proxy.
fn relay(hosts: &Hosts, home: TcpStream, command: &str) -> Result<Child> {
    let spec = ChannelSpec {
        id: 1,
        endpoint: Endpoint::Tcp([home.local_addr()?, home.peer_addr()?]),
        is_shared: false,
    };
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let (remote, process) = (
        TcpStream::connect(listener.local_addr()?)?,
        listener.accept()?.0,
    );
    for socket in [&home, &remote] {
        socket.set_nodelay(true)?;
        socket.set_nonblocking(true)?;
    }
    let deputy = Spawned::new(c"deputy")?;
    let setup = DeputySetup {
        name: b"deputy".to_vec(),
        channels: vec![spec.clone()],
        ..DeputySetup::default()
    };
    deputy.set_up(&Setup::Deputy(setup), &[home.into()])?;

    let (mailbox, theirs) = mailbox::pair()?;
    let mut child = Command::new("sh")
        .args(["-c", PROXY, "sh", command])
        .arg(std::env::current_exe()?.with_file_name("pmig-relay"))
        .env(DEPUTY_VARIABLE, "0")
        .stdin(theirs)
        .stdout(Stdio::piped())
        .stderr(OwnedFd::from(process))
        .spawn()?;
    let line = child
        .stdout
        .take()
        .and_then(|told| BufReader::new(told).lines().next());
    let setup = ProxySetup {
        job: Job {
            pid: line.context("no process")??.parse()?,
            ..Job::default()
        },
        state: RelayState {
            channels: vec![(spec, Flow::default())],
            ..RelayState::default()
        },
        identities: vec![0],
        has_network: false,
    };
    let proxy = Spawned {
        pid: child.id(),
        mailbox,
    };
    proxy.set_up(&Setup::Proxy(Box::new(setup)), &[remote.into()])?;
    hosts.link((&deputy, Order::Link), &proxy)?;
    Ok(child)
}
