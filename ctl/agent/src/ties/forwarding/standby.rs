// SPDX-License-Identifier: GPL-2.0
//! Makes a [standby](crate::tie_table::forwarding::standby) on both hosts while a workload with clients migrates.

use crate::agent::Agent;
use crate::tie_table::forwarding::standby::StandbyGuard;
use crate::tie_table::table::TieTable;
use crate::ties::forwarding::forwarder::Forwarder;
use crate::ties::forwarding::protocol;
use crate::ties::forwarding::protocol::Call;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use pmig_proto::MigrationId;
use pmig_sys::sync::lock;
use std::io;
use std::thread;

/// The destination limits its connections, and a large group needs them for its pages and data.
const MAX_STANDBYS: usize = 8;

/// Begins to make one, and does not wait.
pub(crate) fn begin(
    agent: &Agent,
    migration: MigrationId,
    destination: &PeerAddress,
) -> Option<StandbyGuard> {
    let table = agent.machine.ties()?;
    if table.forwardings.standbys.count() >= MAX_STANDBYS {
        tracing::info!(
            "{MAX_STANDBYS} migrations have a standby, so this one's first client waits for the forwarders"
        );
        return None;
    }
    let (transport, address) = (agent.transport.clone(), destination.clone());
    let connect = move || protocol::connect(transport.as_ref(), &address);
    Some(begin_with(&table, migration, connect))
}

pub(super) fn begin_with(
    table: &TieTable,
    migration: MigrationId,
    connect: impl Fn() -> io::Result<Box<dyn Connection>> + Send + 'static,
) -> StandbyGuard {
    let guard = StandbyGuard::default();
    table.forwardings.standbys.insert(migration, &guard);
    let standby = guard.clone();
    let fill = move || {
        // One for the calls of the session, and one for its link.
        for _ in 0..2 {
            let mut connection = connect()?;
            protocol::ask(connection.as_mut(), migration, Call::Standby)?;
            lock(&standby).connections.push(connection);
        }
        let forwarder = Forwarder::spawn()?;
        lock(&standby).forwarder = Some(forwarder);
        Ok(())
    };
    let warn = |error: io::Error| tracing::warn!(%error, "cannot start the forwarders early, so the first client waits for them");
    let builder = thread::Builder::new().name("standby".into());
    if let Err(error) = builder.spawn(move || fill().map_err(warn)) {
        warn(error);
    }
    guard
}
