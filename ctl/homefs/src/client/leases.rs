// SPDX-License-Identifier: GPL-2.0
//! Keeps leased files open at home after their `close`, and gives each to a later `open` without a request.
//!
//! Each grant begins a new term for all leases. The server recalls them when they are no longer used.

use crate::client::cached::stamp;
use crate::client::nodes::NodeId;
use crate::client::nodes::Side;
use crate::client::notifier::Stale;
use crate::client::state::Client;
use crate::client::state::Lease;
use crate::client::state::OpenFile;
use crate::client::state::Pass;
use crate::client::Caller;
use crate::protocol::Dentry;
use crate::protocol::Epoch;
use crate::protocol::Handle;
use crate::protocol::Request;
use crate::protocol::Target;
use crate::protocol::CACHE_TIME;
use nix::time::ClockId;
use pmig_sys::lease_set::LeaseSet;
use std::time::Duration;
use std::time::Instant;

/// Each takes two file descriptors of the server.
const MAX_CLOSED: usize = 2048;
/// Allows for clocks that run at different rates.
const MARGIN: Duration = Duration::from_millis(100);
/// The lease of a directory ends earlier by this, in which time the kernel has to drop its listing.
const LISTING_MARGIN: Duration = Duration::from_millis(400);

/// A term also ends while this host is suspended.
fn boottime() -> Option<Duration> {
    ClockId::CLOCK_BOOTTIME.now().ok().map(Duration::from)
}

impl OpenFile {
    pub(super) fn is_directory(&self) -> bool {
        self.read_only.is_some_and(|own| own.is_directory())
    }
}

impl Client {
    /// A restore gets none: its processes may still change their files at home.
    pub(super) fn ask_for_leases(&mut self) {
        if self.origin.is_some() {
            self.tell(Side::Home, Request::WantLeases);
        }
    }

    /// Notes the lease that comes with the answer to the request `id`.
    pub(super) fn note_lease(&mut self, id: u64, epoch: Epoch, dentries: Vec<Dentry>) {
        if epoch != self.leases.epoch {
            self.drop_leases();
        }
        let Some(pending) = self.pending.get(&id) else {
            return;
        };
        if let Request::Open {
            handle,
            flags,
            target: Target::Path(place),
            ..
        } = &pending.request
        {
            let lease = Lease {
                number: place.root,
                flags: *flags,
                dentries,
                checked_at: None,
            };
            self.leases.granted.insert(*handle, lease);
            self.leases.epoch = epoch;
            let left = (LeaseSet::TERM - MARGIN).saturating_sub(pending.asked_at.elapsed());
            self.leases.until = self.leases.until.max(boottime().map(|now| now + left));
        }
    }

    /// Returns the rest of the term, unless that is less than `margin`.
    fn term_left(&self, margin: Duration) -> Option<Duration> {
        self.leases.until?.checked_sub(boottime()? + margin)
    }

    /// Ends the listings that the kernel repeats, when their term does. Returns when to look again.
    pub(super) fn expire_listings(&mut self) -> Option<Duration> {
        self.leases.has_listings.then(|| self.listing_term())?
    }

    /// Returns how long the kernel may go on repeating listings, and otherwise ends them.
    pub(super) fn listing_term(&mut self) -> Option<Duration> {
        let left = self.term_left(LISTING_MARGIN);
        if left.is_none() && self.leases.has_listings {
            self.end_listings();
        }
        left
    }

    /// Returns what [`Self::end_listings`] does.
    pub(super) fn drop_leases(&mut self) -> Option<NodeId> {
        for (handle, ..) in std::mem::take(&mut self.leases).closed.into_values() {
            self.close_later(handle);
        }
        self.end_listings()
    }

    /// Answers a recall. That follows the closes, so the process at home goes on with nothing left open.
    pub(super) fn return_leases(&mut self, epoch: Epoch) {
        let answer = move |client: &mut Self| client.tell(Side::Home, Request::Return(epoch));
        match self.drop_leases() {
            // The notifier keeps the order.
            Some(last) => self
                .notifier
                .after_invalidating_listed(last, Stale::Attributes, answer),
            None => answer(self),
        }
    }

    pub(super) fn forget_lease(&mut self, handle: Handle) {
        self.leases.granted.remove(&handle);
    }

    fn give_up(&mut self, handle: Handle) {
        self.forget_lease(handle);
        self.close_later(handle);
    }

    /// Closes the idle files at home, where they keep their mounts busy.
    pub(super) fn prune_leases(&mut self) {
        let is_idle =
            |_: &_, (.., closed_at): &mut (_, _, Instant)| closed_at.elapsed() > CACHE_TIME;
        for (_, (handle, ..)) in Vec::from_iter(self.leases.closed.extract_if(is_idle)) {
            self.give_up(handle);
        }
    }

    /// Closes a read-only file at home, unless it is leased.
    pub(super) fn keep_or_close(&mut self, handle: Handle, file: OpenFile) {
        let lease = self.leases.granted.get(&handle);
        let is_reusable = file.is_cached || file.is_directory();
        let Some(number) = lease.map(|own| own.number).filter(|_| is_reusable) else {
            return self.give_up(handle);
        };
        if self.leases.closed.len() >= MAX_CLOSED {
            return self.give_up(handle);
        }
        if let Some((older, ..)) = self
            .leases
            .closed
            .insert(number, (handle, file, Instant::now()))
        {
            self.give_up(older);
        }
    }

    /// Returns the handle of a closed file that can stand for the result of `open`. Any other of that node is closed at
    /// home, where it would count as a second user.
    pub(super) fn reopen(
        &mut self,
        caller: Caller,
        id: NodeId,
        open: &mut Request,
    ) -> Option<Handle> {
        let number = self.nodes.get(id)?.number?;
        let (handle, file, _) = self.leases.closed.remove(&number)?;
        if !self.is_covered(caller, id, (handle, &file), open) {
            self.give_up(handle);
            return None;
        }
        self.leases.granted.get_mut(&handle)?.checked_at = Some(self.nodes.version());
        self.nodes.get_mut(id)?.handles.push(handle);
        let file = OpenFile {
            node: id,
            pass: Pass::Unread,
            is_cached: !file.is_directory(),
            ..file
        };
        self.files.insert(handle, file);
        Some(handle)
    }

    fn is_covered(
        &self,
        caller: Caller,
        id: NodeId,
        (handle, file): (Handle, &OpenFile),
        open: &mut Request,
    ) -> bool {
        let Some((lease, node)) = self.leases.granted.get(&handle).zip(self.nodes.get(id)) else {
            return false;
        };
        let version = file.read_only.as_ref().map(stamp);
        let is_same = |request: &Request| matches!(request, Request::Open { flags, target: Target::Path(_), .. } if *flags == lease.flags);
        let margin = if file.is_directory() {
            LISTING_MARGIN
        } else {
            Duration::ZERO
        };
        is_same(open)
            && (file.is_directory() || [node.cached.pages, node.cached.given] == [version; 2])
            && !self.retries.contains(caller.tid)
            && (lease.checked_at == Some(self.nodes.version())
                || self
                    .dentries_of(caller.tid, open)
                    .iter()
                    .all(|one| lease.dentries.binary_search(one).is_ok()))
            && self
                .credentials_for(caller, open)
                .is_ok_and(|own| own == file.opener)
            && self.term_left(margin).is_some()
    }
}
