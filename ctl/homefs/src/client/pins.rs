// SPDX-License-Identifier: GPL-2.0
//! The nodes of a view that never wait for the home node: the mount points of this host, the directories above them, and /dev/shm.
//!
//! Their dentries are valid for good, since the kernel detaches the mounts below one that is not. Such a directory stays the
//! inode that it was at the start.

use crate::client::calls::NO_CACHE;
use crate::client::nodes::Entry;
use crate::client::nodes::NodeId;
use crate::client::nodes::Pin;
use crate::client::nodes::Side;
use crate::client::state::Answered;
use crate::client::state::Client;
use crate::protocol::Context;
use crate::protocol::Outcome;
use crate::protocol::Request;
use crate::protocol::Target;
use crate::protocol::CACHE_TIME;
use pmig_relay::files::MountPoint;
use pmig_relay::view;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;
use std::time::Instant;

/// With `default_permissions` each path walk needs their attributes. It gets the last known ones after this long.
pub(super) const PATIENCE: Duration = Duration::from_secs(2);

const RENEWAL_INTERVAL: Duration = Duration::from_secs(CACHE_TIME.as_secs() / 2);

impl Client {
    pub(super) fn pin(&mut self, points: &[MountPoint]) {
        let root = self.nodes.pin_root();
        let mut directories = vec![root];
        // It is mounted on this host's /dev, and comes first so that the home node's is its parent.
        let shm = (Path::new(view::SHM), (Pin::Ancestor, true));
        let own = points
            .iter()
            .map(|point| (&*point.path, (Pin::MountPoint, point.is_directory)));
        for (path, last) in [shm].into_iter().chain(own) {
            let mut names = path.iter().skip(1).peekable();
            let mut parent = root;
            while let Some(name) = names.next() {
                let name = name.as_bytes().to_vec();
                let (pin, is_directory) = match names.peek() {
                    Some(_) => (Pin::Ancestor, true),
                    None => last,
                };
                parent = self.nodes.pin(Entry { parent, name }, pin, is_directory);
                if pin == Pin::Ancestor && !directories.contains(&parent) {
                    directories.push(parent);
                }
            }
        }
        // Their children are cached only once they have numbers. A directory that the home node lacks stays empty.
        self.renewal.idle = directories;
        self.stat_directories();
    }

    fn stat_directories(&mut self) {
        self.renewal.asked_at = Some(Instant::now());
        for id in std::mem::take(&mut self.renewal.idle) {
            self.stat_pinned(id, Box::new(move |client| client.renewal.idle.push(id)));
        }
    }

    /// Keeps the attributes cached through a long pre-copy, or each directory would cost the freeze a round trip. Returns
    /// when to look again.
    pub(super) fn renew_pinned(&mut self) -> Option<Duration> {
        let is_early = self.frozen_at.is_none() && self.origin.is_none();
        if !is_early || !self.has_nodes() {
            return None;
        }
        if self.renewal.asked_at?.elapsed() >= RENEWAL_INTERVAL {
            self.stat_directories();
        }
        Some(RENEWAL_INTERVAL.saturating_sub(self.renewal.asked_at?.elapsed()))
    }

    /// Returns whether an entry is the old mount point of selinuxfs. Every program with libselinux looks for it, as `ls` does.
    pub(super) fn is_absent(&self, entry: &Entry) -> bool {
        let is_root = self.nodes.with_number(0) == Some(entry.parent);
        self.fill_in.is_some() && is_root && entry.name == b"selinux"
    }

    /// Updates the attributes of a pinned directory, or keeps them if that fails.
    fn stat_pinned(&mut self, id: NodeId, then: Box<dyn FnOnce(&mut Self) + Send>) {
        let Some(place) = self.nodes.place(id) else {
            return then(self);
        };
        let sequel = move |client: &mut Self, answer: Answered| {
            let status = answer.outcome.status();
            if let Some(status) = status.filter(|own| own.attributes.is_directory()) {
                client.nodes.adopt(id, status.number);
                client.refresh(id, &status, &answer);
            }
            then(client);
        };
        let (caller, stat) = (self.own_caller(), Request::Stat(Target::Path(place)));
        self.call(caller, (stat, Context::default()), &[], Box::new(sequel));
    }

    pub(super) fn is_away(&self) -> bool {
        self.side() == Side::Home && !self.stream.is_linked()
    }

    /// Gives `then` how long the kernel may keep the attributes of a pinned node, once it has the best ones to be had.
    pub(super) fn with_pinned(
        &mut self,
        id: NodeId,
        then: impl FnOnce(&mut Self, Duration) + Send + 'static,
    ) {
        let is_away = self.is_away();
        match self.nodes.get(id).and_then(|node| node.pin) {
            Some(Pin::MountPoint) => then(self, CACHE_TIME),
            // Those of the placeholder must not outlast the mounting.
            _ if is_away && self.origin.is_none() => then(self, NO_CACHE),
            _ if is_away => then(self, PATIENCE),
            _ => {
                self.impatient.push(self.next_own_caller().id);
                let then = move |client: &mut Self| {
                    let known = client
                        .nodes
                        .get(id)
                        .map(|node| node.cached.attributes_time());
                    then(client, known.unwrap_or_default().max(PATIENCE));
                };
                self.stat_pinned(id, Box::new(then));
            }
        }
    }

    /// Ends the waits for such attributes that have lasted too long. Returns when to look again.
    pub(super) fn expire_pinned(&mut self) -> Option<Duration> {
        self.impatient.retain(|id| self.pending.contains_key(id));
        let id = *self.impatient.first()?;
        let left = PATIENCE.saturating_sub(self.pending.get(&id)?.asked_at.elapsed());
        if left.is_zero() {
            self.is_overdue = true;
            self.finish(
                id,
                Side::Home,
                (Outcome::Failed(libc::ETIMEDOUT), Vec::new()),
            );
        }
        Some(left)
    }
}
