// SPDX-License-Identifier: GPL-2.0
//! The inodes that belong to a replica, and what other processes do to them.

use crate::inode;
use crate::inode::Inode;
use crate::tracking::fanotify::Identity;
use crate::tracking::fanotify::NodeId;
use crate::tracking::fanotify::Scope;
use crate::tracking::fanotify::SharedWatcher;
use crate::tracking::fanotify::Touched;
use crate::wire::Change;
use rustix::fs::FileType;
use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::time::SystemTime;

/// Numbers inodes as the sender's model does: in the order of the inventory, and then of their creation.
pub(super) struct Members {
    watcher: SharedWatcher,
    tree: usize,
    count: NodeId,
    /// What a restore may alter: it renames the root, binds sockets and fills FIFOs.
    restored: BTreeSet<NodeId>,
    /// The last components of the excluded paths.
    excluded_names: BTreeSet<Vec<u8>>,
    has_reported_entry: AtomicBool,
    /// Whether [`Self::is_altered`] held before an earlier [`Self::take_changes`], or was unknown.
    was_altered: AtomicBool,
}

fn untouched() -> Touched {
    Touched {
        since: SystemTime::now(),
        handles: Default::default(),
    }
}

impl Members {
    pub(super) fn new(watcher: SharedWatcher, excluded: &[Vec<u8>]) -> Self {
        let tree = watcher.lock().add_tree();
        watcher.lock().trees[tree].touched = Some(untouched());
        Self {
            watcher,
            tree,
            count: 0,
            restored: [0].into(),
            has_reported_entry: AtomicBool::new(false),
            was_altered: AtomicBool::new(false),
            excluded_names: excluded
                .iter()
                .map(|path| inode::split(path).1.to_vec())
                .collect(),
        }
    }

    pub(super) fn add(&mut self, inode: &Inode) -> io::Result<NodeId> {
        let (identity, node) = (Identity::of(inode)?, self.count);
        self.watcher.lock().watch(self.tree, inode, identity, node);
        if matches!(
            inode.file_type(),
            FileType::Socket | FileType::Fifo | FileType::CharacterDevice
        ) {
            self.restored.insert(node);
        }
        self.count += 1;
        Ok(node)
    }

    /// Uses up the number of an excluded inode.
    pub(super) fn skip(&mut self) {
        self.count += 1;
    }

    pub(super) fn find(&self, inode: &Inode) -> io::Result<Option<NodeId>> {
        let identity = Identity::of(inode)?;
        Ok(self.watcher.lock().trees[self.tree]
            .nodes
            .get(&identity)
            .copied())
    }

    /// Returns whether another process has altered a member since [`Self::take_changes`].
    pub(super) fn is_altered(&self) -> io::Result<bool> {
        let mut watcher = self.watcher.lock();
        watcher.poll();
        let tree = &mut watcher.trees[self.tree];
        match tree.take_gap() {
            Some(cause) => Err(io::Error::other(cause)),
            None => Ok(!tree.altered.is_subset(&self.restored)),
        }
    }

    /// Returns the members that other processes have touched since the last round, or else since the start.
    pub(super) fn touched(&self) -> Option<Touched> {
        self.watcher.lock().trees[self.tree].touched.clone()
    }

    /// Returns the names that they have changed in `directory`, or `all` if those were too many. None is excluded.
    pub(super) fn changed_names(
        &self,
        directory: NodeId,
        all: impl FnOnce() -> io::Result<Vec<Vec<u8>>>,
    ) -> io::Result<Vec<Vec<u8>>> {
        let changed = self.watcher.lock().trees[self.tree]
            .changes
            .entries
            .get(&directory)
            .cloned();
        let mut names = match changed {
            None => Vec::new(),
            Some(None) => all()?,
            Some(Some(names)) => Vec::from_iter(names),
        };
        names.retain(|name| !self.excluded_names.contains(name));
        Ok(names)
    }

    /// Names the processes that have written to members.
    pub(super) fn writers(&self) -> String {
        let mut watcher = self.watcher.lock();
        watcher.poll();
        watcher.trees[self.tree].writers()
    }

    /// Returns whether [`Self::take_changes`] has had a name that is not excluded.
    pub(super) fn has_reported_entry(&self) -> bool {
        self.has_reported_entry.load(Ordering::Relaxed)
    }

    /// Returns whether [`Self::take_changes`] has had a write or such a name, or has missed events.
    pub(super) fn has_reported_write(&self) -> bool {
        self.has_reported_entry() || self.was_altered.load(Ordering::Relaxed)
    }

    pub(super) fn take_changes(&self, is_last: bool) -> Vec<(NodeId, Change)> {
        let mut watcher = self.watcher.lock();
        watcher.poll();
        let tree = &mut watcher.trees[self.tree];
        let mut found = Vec::from_iter(tree.take_gap().map(|cause| (0, Change::Unknown(cause))));
        if !found.is_empty() || !tree.altered.is_subset(&self.restored) {
            self.was_altered.store(true, Ordering::Relaxed);
        }
        tree.altered.clear();
        if is_last {
            tree.touched = Some(untouched());
        }
        if !tree.changes.entries.is_empty() {
            found.push((0, Change::Writers(tree.writers())));
        }
        let changes = &mut tree.changes;
        if is_last {
            // They may still be mapped. Events are merged, so opens and closes cannot be counted.
            for node in std::mem::take(&mut changes.opened) {
                changes.add_inode(node, Scope::Everything);
            }
        }
        for (node, names) in std::mem::take(&mut changes.entries) {
            let names = names.unwrap_or_else(|| [Vec::new()].into());
            let is_copied = !names.is_subset(&self.excluded_names);
            self.has_reported_entry
                .fetch_or(is_copied, Ordering::Relaxed);
            found.extend(names.into_iter().map(|name| (node, Change::Entry(name))));
        }
        for (node, scope) in std::mem::take(&mut changes.inodes) {
            found.push(match scope {
                Scope::Attributes => (node, Change::Attributes),
                Scope::Everything => (node, Change::Contents),
            });
        }
        found
    }
}
