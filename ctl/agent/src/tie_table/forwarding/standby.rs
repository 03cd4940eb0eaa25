// SPDX-License-Identifier: GPL-2.0
//! What a forwarding session needs, made before the freeze so that no client waits for it.
//!
//! Nothing is recorded: a standby ends with its owner, or with the agent. A session makes what it does not find.

use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use pmig_relay::program::Spawned;
use pmig_relay::spec::Setup;
use pmig_sys::sync::lock;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::Weak;

#[derive(Debug, Default)]
pub(crate) struct Standby {
    /// A forwarder that waits for its setup.
    pub(crate) forwarder: Option<Spawned>,
    /// The last is taken first.
    pub(crate) connections: Vec<(PeerAddress, Box<dyn Connection>)>,
}

impl Drop for Standby {
    fn drop(&mut self) {
        // It would end anyway, but log an error.
        if let Some(unused) = self.forwarder.take() {
            let _ = unused.set_up(&Setup::Trial, &[]);
        }
    }
}

/// Keeps a standby on offer.
pub(crate) type StandbyGuard = Arc<Mutex<Standby>>;

/// Those of this host. Any session may use any.
#[derive(Debug, Default)]
pub(crate) struct Standbys(Mutex<Vec<Weak<Mutex<Standby>>>>);

impl Standbys {
    pub(crate) fn offer(&self, standby: Standby) -> StandbyGuard {
        let guard = Arc::new(Mutex::new(standby));
        let mut all = lock(&self.0);
        all.retain(|other| other.strong_count() != 0);
        all.push(Arc::downgrade(&guard));
        guard
    }

    fn take<T>(&self, part: impl Fn(&mut Standby) -> Option<T>) -> Option<T> {
        let all = lock(&self.0).clone();
        let mut alive = all.iter().filter_map(Weak::upgrade);
        alive.find_map(|standby| part(&mut lock(&standby)))
    }

    #[cfg(test)]
    pub(crate) fn next_pid(&self) -> Option<u32> {
        self.take(|standby| Some(standby.forwarder.as_ref()?.pid))
    }

    pub(crate) fn take_forwarder(&self) -> Option<Spawned> {
        self.take(|standby| standby.forwarder.take())
    }

    pub(crate) fn take_connection(&self, to: &PeerAddress) -> Option<Box<dyn Connection>> {
        let taken = self.take(|standby| standby.connections.pop_if(|(peer, _)| peer == to));
        taken.map(|(_, connection)| connection)
    }
}
