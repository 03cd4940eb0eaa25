// SPDX-License-Identifier: GPL-2.0
//! Makes a [standby](crate::forwarding_table::standby) on both hosts while a workload with clients migrates.

use crate::forwarding::forwarder::Forwarder;
use crate::forwarding::protocol;
use crate::forwarding::protocol::Call;
use crate::forwarding_table::standby::StandbyGuard;
use crate::table::TieTable;
use pmig_net::transport::Connection;
use pmig_proto::MigrationId;
use pmig_sys::sync::lock;
use std::io;
use std::thread;

/// The destination limits its connections, and a large group needs them for its pages and data.
const MAX_STANDBYS: usize = 8;

/// Begins to make one, and does not wait. `connect` calls the destination for [`pmig_proto::Purpose::Forwarding`].
pub fn begin(
    table: &TieTable,
    migration: MigrationId,
    connect: impl Fn() -> io::Result<Box<dyn Connection>> + Send + 'static,
) -> Option<StandbyGuard> {
    if table.forwardings.standbys.count() >= MAX_STANDBYS {
        tracing::info!(
            "{MAX_STANDBYS} migrations have a standby, so this one's first client waits for the forwarders"
        );
        return None;
    }
    Some(begin_with(table, migration, connect))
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
