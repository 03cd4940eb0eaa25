// SPDX-License-Identifier: GPL-2.0
//! Keeps a [`Standby`] on both hosts while a workload with clients migrates.

use crate::agent::Agent;
use crate::tie_table::forwarding::standby::Standby;
use crate::tie_table::table::TieTable;
use crate::ties::forwarding::forwarder::Forwarder;
use crate::ties::forwarding::inlet::IDLE_LIMIT;
use crate::ties::forwarding::protocol;
use crate::ties::forwarding::protocol::Call;
use crate::ties::forwarding::protocol::GROUP_PROBE;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use std::io;
use std::sync::mpsc::channel;
use std::sync::mpsc::RecvTimeoutError;
use std::sync::mpsc::Sender;
use std::sync::Arc;
use std::thread;

/// Keeps one until the result is dropped.
pub(crate) fn keep(agent: &Agent, destination: &PeerAddress) -> Option<Sender<()>> {
    let table = agent.machine.ties()?;
    let (transport, address) = (agent.transport.clone(), destination.clone());
    let connect = move || protocol::connect(transport.as_ref(), &address);
    Some(keep_with(table, destination.clone(), connect))
}

pub(super) fn keep_with(
    table: Arc<TieTable>,
    destination: PeerAddress,
    connect: impl Fn() -> io::Result<Box<dyn Connection>> + Send + 'static,
) -> Sender<()> {
    let (guard, dropped) = channel();
    let renew = move || loop {
        let _offered = match make(&destination, &connect) {
            Ok(standby) => table.forwardings.standbys.offer(standby),
            Err(error) => return tracing::info!(%error, "cannot prepare the forwarding"),
        };
        // Pre-copy may take hours.
        if dropped.recv_timeout(IDLE_LIMIT / 2) != Err(RecvTimeoutError::Timeout) {
            return;
        }
    };
    if let Err(error) = thread::Builder::new().name("standby".into()).spawn(renew) {
        tracing::warn!(%error, "cannot prepare the forwarding");
    }
    guard
}

fn make(
    destination: &PeerAddress,
    connect: impl Fn() -> io::Result<Box<dyn Connection>>,
) -> io::Result<Standby> {
    let mut control = connect()?;
    protocol::ask(control.as_mut(), GROUP_PROBE, Call::Standby)?;
    let connections = [connect()?, control].map(|one| (destination.clone(), one));
    Ok(Standby {
        forwarder: Some(Forwarder::spawn()?),
        connections: connections.into(),
    })
}
