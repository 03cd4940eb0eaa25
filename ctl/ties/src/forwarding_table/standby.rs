// SPDX-License-Identifier: GPL-2.0
//! What a forwarding session needs, made before the freeze so that no client waits for it.
//!
//! Nothing is recorded: a standby ends with its guards, or with the agent. A session makes what it does not find.

use pmig_net::transport::Connection;
use pmig_proto::MigrationId;
use pmig_relay::poll;
use pmig_relay::program::Spawned;
use pmig_sys::job;
use pmig_sys::sync::lock;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::Weak;
use std::time::Duration;

/// A forwarder and connections that wait for a session.
#[derive(Debug, Default)]
pub struct Standby {
    /// A forwarder that waits for its setup.
    pub(crate) forwarder: Option<Spawned>,
    /// On the source: connections to the destination's standby.
    pub(crate) connections: Vec<Box<dyn Connection>>,
}

impl Standby {
    /// Returns one that no outage has broken meanwhile.
    pub(crate) fn take_connection(&mut self) -> Option<Box<dyn Connection>> {
        self.connections.retain(|connection| {
            let mut entry = [poll::entry(connection.socket(), libc::POLLRDHUP)];
            job::poll(&mut entry, Some(Duration::ZERO)).is_ok() && entry[0].revents == 0
        });
        self.connections.pop()
    }
}

/// Keeps a standby.
pub type StandbyGuard = Arc<Mutex<Standby>>;

/// Those of this host, by their migration or session.
#[derive(Debug, Default)]
pub(crate) struct Standbys(Mutex<HashMap<MigrationId, Weak<Mutex<Standby>>>>);

impl Standbys {
    /// Returns that of `id`, or else an empty one that vanishes with the result.
    pub(crate) fn of(&self, id: MigrationId) -> StandbyGuard {
        let found = lock(&self.0).get(&id).and_then(Weak::upgrade);
        found.unwrap_or_default()
    }

    pub(crate) fn count(&self) -> usize {
        let all = lock(&self.0);
        all.values()
            .filter(|standby| standby.strong_count() != 0)
            .count()
    }

    pub(crate) fn insert(&self, id: MigrationId, standby: &StandbyGuard) {
        let mut all = lock(&self.0);
        all.retain(|_, other| other.strong_count() != 0);
        all.insert(id, Arc::downgrade(standby));
    }
}
