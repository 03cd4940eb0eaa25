// SPDX-License-Identifier: GPL-2.0
//! Decides how long the kernel may cache entries and attributes, ends that when the server tells of a change, and
//! prefetches them.

use crate::client::cached::stamp;
use crate::client::cached::Listing;
use crate::client::nodes::Entry;
use crate::client::nodes::NodeId;
use crate::client::nodes::Side;
use crate::client::notifier::Stale;
use crate::client::state::Answered;
use crate::client::state::Client;
use crate::protocol::Change;
use crate::protocol::Context;
use crate::protocol::Outcome;
use crate::protocol::Request;
use crate::protocol::Status;
use crate::protocol::CACHE_TIME;
use std::time::Duration;
use std::time::Instant;

/// For how long the client repeats attributes before the freeze.
const REPEAT_TIME: Duration = Duration::from_secs(1);
/// After so many lookups in a directory that was listed, its other files are prefetched.
const PREFETCH_AFTER: u8 = 2;
/// With more nodes than this, idle files give their numbers back.
const MANY_NODES: usize = 1 << 16;

impl Client {
    /// Returns until when an answer may be cached. None from before the freeze is: the processes would not see their last
    /// changes at home if the invalidation came late.
    fn cache_end(&self, answer: &Answered) -> Option<Instant> {
        let is_after_freeze = self.frozen_at.is_some_and(|time| time <= answer.asked_at);
        (is_after_freeze || self.origin.is_some()).then(|| answer.asked_at + CACHE_TIME)
    }

    /// Returns whether the attributes of a node need no request. Before the freeze the kernel may not cache them, but recent
    /// ones do: it asks three times for each open, and the freeze checks what was opened.
    pub(super) fn knows_attributes(&self, id: NodeId) -> bool {
        let is_early = self.frozen_at.is_none() && self.origin.is_none();
        self.nodes.get(id).is_some_and(|node| {
            let is_recent = node
                .cached
                .asked_at
                .is_some_and(|time| time.elapsed() < REPEAT_TIME);
            !node.cached.attributes_time().is_zero()
                || (is_early && is_recent && !node.cached.is_stale)
        })
    }

    /// Stores the attributes in an answer.
    pub(super) fn refresh(&mut self, id: NodeId, status: &Status, answer: &Answered) {
        let end = self.cache_end(answer);
        let Some(node) = self.nodes.get_mut(id) else {
            return;
        };
        // Pinned directories are the exception: each path of the restore would take more round trips.
        let end = end.or(node.pin.map(|_| answer.asked_at + CACHE_TIME));
        // A later write would have changed them.
        let until = end.filter(|_| status.is_watched && node.cached.writes == 0);
        // A watch ends without a word if it is idle, or if the server is suspended.
        let is_same =
            node.number == status.number && stamp(&node.attributes) == stamp(&status.attributes);
        if !is_same || node.cached.attributes_time().is_zero() {
            node.cached.listing = Listing::Unknown;
        }
        (node.attributes, node.cached.asked_at) = (status.attributes, Some(answer.asked_at));
        (node.cached.attributes_until, node.cached.is_stale) = (until, false);
        node.cached.is_exclusive = status.is_exclusive && self.origin.is_some();
    }

    /// Returns the node of a file that an answer has found by `entry`.
    pub(super) fn found(
        &mut self,
        entry: Option<&Entry>,
        status: &Status,
        answer: &Answered,
    ) -> NodeId {
        // A node has one entry that is checked, so no other may stay cached.
        let known = status
            .number
            .and_then(|number| self.nodes.get(self.nodes.with_number(number)?));
        let old = known
            .filter(|node| node.cached.may_have_dentry())
            .and_then(|node| node.entry.clone());
        if let Some(old) = old.filter(|old| Some(old) != entry) {
            self.notifier.expire_entry(old);
        }
        let id = self.nodes.found(entry, answer.side, status);
        self.refresh(id, status, answer);
        let until = self.cache_end(answer).filter(|_| status.is_entry_watched);
        if let Some(node) = self.nodes.get_mut(id) {
            (node.cached.entry_until, node.cached.is_prefetched) = (until, false);
        }
        id
    }

    pub(super) fn invalidate(&mut self, change: Change) {
        let (Change::Attributes(number)
        | Change::Data(number)
        | Change::Entry(number, _)
        | Change::Directory(number, _)) = change;
        let Some(id) = self.nodes.with_number(number) else {
            return;
        };
        match change {
            Change::Attributes(_) => self.invalidate_inode(id, false),
            Change::Data(_) => self.invalidate_inode(id, true),
            Change::Entry(_, name) => {
                let entry = Entry { parent: id, name };
                if let Some(node) = self
                    .nodes
                    .with_entry(&entry)
                    .and_then(|id| self.nodes.get_mut(id))
                {
                    node.cached.is_prefetched = false;
                }
                self.notifier.expire_entry(entry);
            }
            Change::Directory(_, own) => {
                if let Some(node) = self.nodes.get_mut(id) {
                    (node.attributes, node.cached.is_stale) = (own, false);
                    node.cached.listing = Listing::Unknown;
                }
            }
        }
    }

    fn invalidate_inode(&mut self, id: NodeId, with_pages: bool) {
        let caches_acls = self.checks_permissions();
        let Some(node) = self.nodes.get_mut(id) else {
            return;
        };
        node.cached.outdate();
        node.cached.is_exclusive = false;
        node.cached.pages.take_if(|_| with_pages);
        // Each new entry in a directory would cost a notification. The kernel may have fetched an ACL since the last one.
        let had_attributes = std::mem::take(&mut node.cached.has_attributes);
        // The next open drops the pages of a closed file. A needless invalidation could overtake the `GETATTR` of a lock's new holder.
        let is_open = with_pages && !node.handles.is_empty();
        node.cached.may_have_grown |= is_open;
        if is_open && (std::mem::take(&mut node.cached.has_pages) || node.attributes.is_directory())
        {
            self.notifier.invalidate(id, Stale::Pages);
        } else if had_attributes || caches_acls {
            self.notifier.invalidate(id, Stale::Attributes);
        }
    }

    /// Ends the caching of an entry that no longer leads to its node.
    pub(super) fn expire_entry_of(&mut self, id: NodeId) {
        if let Some(node) = self
            .nodes
            .get_mut(id)
            .filter(|node| !node.cached.entry_time().is_zero())
        {
            (node.cached.entry_until, node.cached.is_prefetched) = (Some(Instant::now()), false);
            node.entry
                .iter()
                .for_each(|entry| self.notifier.expire_entry(entry.clone()));
        }
    }

    /// Ends the caching of all entries and attributes.
    pub(super) fn invalidate_all(&mut self) {
        let all: Vec<NodeId> = self.nodes.iter().map(|(id, _)| id).collect();
        for id in all {
            self.expire_entry_of(id);
            self.invalidate_inode(id, false);
        }
    }

    pub(super) fn note_listing(&mut self, directory: NodeId) {
        if let Some(node) = self.nodes.get_mut(directory) {
            node.cached.lookups = Some(0);
        }
    }

    /// Returns the node of an entry that was prefetched. That answers one lookup.
    pub(super) fn take_prefetched(&mut self, entry: &Entry) -> Option<NodeId> {
        let id = self.nodes.with_entry(entry)?;
        let cached = &mut self.nodes.get_mut(id)?.cached;
        (std::mem::take(&mut cached.is_prefetched) && !cached.entry_time().is_zero()).then_some(id)
    }

    /// Before a lookup: prefetches the files of a directory that the processes seem to go through.
    pub(super) fn prefetch(&mut self, parent: NodeId) {
        let is_possible = self.has_nodes() && self.origin.is_some();
        let Some(node) = self.nodes.get_mut(parent).filter(|_| is_possible) else {
            return;
        };
        node.cached.lookups = node.cached.lookups.map(|count| count + 1);
        let is_due = node
            .cached
            .lookups
            .take_if(|count| *count >= PREFETCH_AFTER)
            .is_some();
        let Some(number) = node.number.filter(|_| is_due) else {
            return;
        };
        let sequel = move |client: &mut Self, mut answer: Answered| {
            let Outcome::Prefetched(all) = std::mem::replace(&mut answer.outcome, Outcome::Done)
            else {
                return;
            };
            for (name, status) in all
                .into_iter()
                .filter(|(_, status)| status.is_entry_watched)
            {
                let id = client.found(Some(&Entry { parent, name }), &status, &answer);
                client
                    .nodes
                    .get_mut(id)
                    .into_iter()
                    .for_each(|node| node.cached.is_prefetched = true);
            }
        };
        let caller = self.own_caller();
        self.call(
            caller,
            (Request::Prefetch(number), Context::default()),
            &[],
            Box::new(sequel),
        );
    }

    /// Bounds the nodes that the server keeps. The kernel never forgets a prefetched one, and others only for lack of memory.
    pub(super) fn prune(&mut self) {
        if self.pruned_at.elapsed() < CACHE_TIME || self.side() == Side::Local {
            return;
        }
        self.pruned_at = Instant::now();
        self.retries.prune();
        self.prune_leases();
        for node in self.nodes.values_mut() {
            if node.cached.attributes_time().is_zero() {
                node.cached.listing = Listing::Unknown;
            }
        }
        let are_many = self.nodes.numbered() > MANY_NODES;
        let idle = self.nodes.iter().filter(|(_, node)| {
            node.handles.is_empty()
                && !node.attributes.is_directory()
                && !node.cached.may_have_dentry()
        });
        for id in idle.map(|(id, _)| id).collect::<Vec<_>>() {
            self.nodes.forget(id, 0);
            if are_many {
                self.nodes.drop_number(id);
            }
        }
    }
}
