// SPDX-License-Identifier: GPL-2.0
//! Runs on the server while its work is away, and passes the work's frames on to the twin.
//!
//! Both hosts answer for the server's addresses, so a neighbour may send to either. The module keeps the server's own network stack
//! from answering these packets.

use crate::frames::Content;
use crate::frames::Frame;
use crate::frames::Mac;
use crate::frames::MAX_FRAME;
use crate::host_ports::HostPorts;
use crate::packet_socket::PacketSocket;
use nix::poll::poll;
use nix::poll::PollFd;
use nix::poll::PollFlags;
use nix::poll::PollTimeout;
use pmig_sys::command;
use pmig_sys::deadline::Deadline;
use std::collections::BTreeMap;
use std::io;
use std::io::Write;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::process::Child;
use std::process::Command;
use std::process::Stdio;
use std::time::Duration;

/// Keeps a host that lacks the module from answering the twin's packets, until the result is dropped. No `flush ruleset` removes a
/// table that a process owns.
pub fn discard_without_module(
    addresses: impl Iterator<Item = IpAddr>,
    kept: &HostPorts,
) -> io::Result<Child> {
    const TABLE: &str = "table inet pmig-away";
    let rules = String::from_iter(addresses.map(|address| {
        let (family, ports) = (if address.is_ipv6() { "ip6" } else { "ip" }, kept.as_list());
        format!(
            "{family} daddr {address} meta l4proto {{ tcp, udp }} th dport != {{ {ports} }} drop; "
        )
    }));
    let chain = format!(
        "chain input {{ type filter hook prerouting priority -500; iif lo accept; {rules}}}"
    );
    let mut nft = Command::new("nft");
    let nft = command::spawn(nft.arg("--interactive").stdin(Stdio::piped()))?;
    let mut input = nft.stdin.as_ref().ok_or(io::ErrorKind::BrokenPipe)?;
    writeln!(input, "add {TABLE} {{ flags owner; {chain}; }}")?;
    let exists = || command::run(&["nft", &format!("list {TABLE}")]).is_ok();
    match Deadline::after(command::TIMEOUT).wait_until(Duration::from_millis(20), exists) {
        true => Ok(nft),
        false => Err(io::Error::other("nft has not created its table")),
    }
}

/// Passes on what arrives for the addresses of `twin`, to their Ethernet addresses there. It returns only with an error.
pub fn run(twin: &BTreeMap<IpAddr, Mac>, kept: &HostPorts, ready: impl FnOnce()) -> io::Result<()> {
    let sockets = [
        PacketSocket::new(libc::ETH_P_IP)?,
        PacketSocket::new(libc::ETH_P_IPV6)?,
    ];
    ready();
    let mut buffer = vec![0; MAX_FRAME];
    loop {
        let mut files = sockets
            .each_ref()
            .map(|socket| PollFd::new(socket.as_fd(), PollFlags::POLLIN));
        match poll(&mut files, PollTimeout::NONE) {
            Err(nix::errno::Errno::EINTR) => continue,
            polled => polled?,
        };
        for socket in &sockets {
            let Some((length, interface)) = socket.receive(&mut buffer)? else {
                continue;
            };
            let is_own = interface.pkttype() == libc::PACKET_HOST
                && interface.hatype() == libc::ARPHRD_ETHER;
            if let Some(mut frame) = Frame::new(&mut buffer[..length]).filter(|_| is_own)
                && let Content::Ip {
                    to,
                    port: Some(port),
                } = frame.content()
                && let Some(&mac) = twin.get(&to).filter(|mac| frame.source() != **mac)
                && !kept.contains(port)
            {
                frame.pass_on(mac);
                socket.send_back(frame.bytes(), &interface);
            }
        }
    }
}
