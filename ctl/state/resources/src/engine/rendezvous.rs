// SPDX-License-Identifier: GPL-2.0
//! Where the restores of a group's members meet, each on a thread of the destination agent.
//!
//! It holds no open files, only their names in restore helpers, so a member that fails leaks nothing.

use pmig_host::error::VesselError;
use pmig_proto::MigrationId;
use pmig_sys::sync::lock;
use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::sync::Condvar;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::sync::PoisonError;
use std::sync::Weak;
use std::time::Duration;

/// Ends the wait for a member that was announced and never came. One that fails ends it at once.
const WAIT_LIMIT: Duration = Duration::from_secs(600);

/// One value for each key, for as long as somebody uses it.
pub(crate) struct Registry<K, T>(Mutex<Vec<(K, Weak<T>)>>);

impl<K: PartialEq, T: Default> Registry<K, T> {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(Vec::new()))
    }

    pub(crate) fn get(&self, key: K) -> Arc<T> {
        let mut all = lock(&self.0);
        all.retain(|(_, value)| value.strong_count() != 0);
        let found = all
            .iter()
            .filter(|(own, _)| *own == key)
            .find_map(|(_, value)| value.upgrade());
        found.unwrap_or_else(|| {
            let value = Arc::default();
            all.push((key, Arc::downgrade(&value)));
            value
        })
    }
}

/// A restore helper's PID, and one of its fds.
pub(crate) type HelperFd = (u32, u32);

/// The points that all members pass, in order.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Round {
    /// It has offered its sockets.
    Offered,
    /// It has taken those of the others, and filled its queues through them.
    Filled,
}

/// What the members share. Sockets are known by their inode numbers on the source.
#[derive(Debug, Default)]
pub(crate) struct Offers {
    /// A socket for another member, and its peer.
    pub(crate) connections: HashMap<u64, [HelperFd; 2]>,
    /// The datagram sockets that are to be connected to a socket.
    pub(crate) senders: HashMap<u64, Vec<HelperFd>>,
    renumbered: Vec<(IpAddr, IpAddr)>,
    arrivals: [usize; 2],
    is_broken: bool,
}

/// One member's part in the rendezvous. Dropping it early fails the others.
#[derive(Debug)]
pub struct Participant {
    shared: Arc<(Mutex<Offers>, Condvar)>,
    size: usize,
    is_done: AtomicBool,
}

impl Participant {
    /// Joins a `group` of `size` members before the freeze, with the old and new addresses of its container.
    pub fn join(group: MigrationId, size: usize, renumbered: &[(IpAddr, IpAddr)]) -> Arc<Self> {
        static ALL: Registry<MigrationId, (Mutex<Offers>, Condvar)> = Registry::new();
        let own = Self {
            shared: ALL.get(group),
            size,
            is_done: AtomicBool::new(false),
        };
        own.offers().renumbered.extend(renumbered);
        Arc::new(own)
    }

    /// Returns the old and new addresses of all containers of the group.
    pub fn renumbered(&self) -> Vec<(IpAddr, IpAddr)> {
        self.offers().renumbered.clone()
    }

    pub(crate) fn offers(&self) -> MutexGuard<'_, Offers> {
        lock(&self.shared.0)
    }

    /// Passes a round. If it `waits`, returns once all members have.
    pub(crate) fn pass(&self, round: Round, waits: bool) -> Result<(), VesselError> {
        let mut offers = self.offers();
        offers.arrivals[round as usize] += 1;
        self.is_done
            .store(round == Round::Filled, Ordering::Relaxed);
        self.shared.1.notify_all();
        let is_open = |offers: &Offers| waits && offers.arrivals[round as usize] < self.size;
        let waited = self
            .shared
            .1
            .wait_timeout_while(offers, WAIT_LIMIT, |offers| {
                is_open(offers) && !offers.is_broken
            });
        let (offers, _) = waited.unwrap_or_else(PoisonError::into_inner);
        match is_open(&offers) {
            true => Err(VesselError::agent("connect to the group")(
                io::Error::other("another member was not restored"),
            )),
            false => Ok(()),
        }
    }
}

impl Drop for Participant {
    fn drop(&mut self) {
        self.offers().is_broken |= !self.is_done.load(Ordering::Relaxed);
        self.shared.1.notify_all();
    }
}
