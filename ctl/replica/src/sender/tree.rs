// SPDX-License-Identifier: GPL-2.0
//! One tree of a sender: its model, its pending changes, and the way from a node to its inode.

use super::model::Body;
use super::model::Model;
use super::model::ROOT;
use super::session::Session;
use crate::error::Error;
use crate::error::FileError;
use crate::error::Result;
use crate::inode;
use crate::inode::Inode;
use crate::range_set::RangeSet;
use crate::report::Fallback;
use crate::tracking::fanotify::Changes;
use crate::tracking::fanotify::Identity;
use crate::tracking::fanotify::NodeId;
use crate::tracking::fanotify::Scope;
use crate::tracking::fanotify::SharedWatcher;
use crate::tracking::ranges::ChangedRanges;
use crate::wire::Request;
use crate::wire::TreeHeader;
use pmig_sys::id_map::IdMap;
use rustix::fs::IFlags;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::collections::HashSet;
use std::ffi::OsStr;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;

/// The events of a few folios can cover a smaller file.
const MIN_REPORTED_SIZE: u64 = 8 << 20;

/// A tree to replicate.
#[derive(Debug)]
pub struct Source {
    directory: OwnedFd,
    header: TreeHeader,
    only_entry: Option<Vec<u8>>,
    is_upper_layer: bool,
    ids: IdMap,
    wanted: Option<HashSet<Vec<u8>>>,
}

impl Source {
    /// Takes the root of the tree, and its path for messages. The tree is that directory even if the path comes to lead
    /// elsewhere. It is read with the credentials of the thread that runs the rounds.
    ///
    /// A mount point inside is an error unless it is excluded. To replicate what the mounts cover instead, pass a
    /// non-recursive clone from open_tree(2). The contents of such a mount can be another tree.
    pub fn new(directory: OwnedFd, path: &Path) -> Self {
        let label = path.as_os_str().as_bytes().to_vec();
        Self {
            directory,
            header: TreeHeader {
                label,
                excluded: Vec::new(),
            },
            only_entry: None,
            is_upper_layer: false,
            ids: IdMap::default(),
            wanted: None,
        }
    }

    /// Takes the regular file or symlink `name` in `parent`, and its path for messages. The tree is whatever has that name.
    ///
    /// It becomes the only entry of the receiver's directory, which keeps its own attributes.
    pub fn file(parent: OwnedFd, name: &OsStr, path: &Path) -> Self {
        Self {
            only_entry: Some(name.as_bytes().to_vec()),
            ..Self::new(parent, path.parent().unwrap_or(path))
        }
    }

    /// Declares the tree the upper directory of an overlay, so that files which are open on the overlay count as its own.
    ///
    /// They are found by path, and so not through a bind mount of a part of the overlay at another path.
    #[must_use]
    pub fn upper_layer(mut self) -> Self {
        self.is_upper_layer = true;
        self
    }

    /// Replicates only the paths that [`Sender::want`](crate::Sender::want) names. They get no chattr flags that prevent a rename.
    #[must_use]
    pub fn only_wanted(mut self) -> Self {
        self.wanted = Some(HashSet::new());
        self
    }

    /// Translates owners and ACLs. A round fails for an ID that has no counterpart.
    #[must_use]
    pub fn with_ids(self, ids: IdMap) -> Self {
        Self { ids, ..self }
    }

    /// Leaves out a path, relative to the root. What the replica has there stays, as long as its parent does.
    #[must_use]
    pub fn exclude(mut self, path: &Path) -> Self {
        let names: Vec<_> = path
            .iter()
            .map(OsStrExt::as_bytes)
            .filter(|name| !matches!(*name, b"." | b"/"))
            .collect();
        self.header.excluded.push(names.join(&b'/'));
        self
    }
}

pub(super) struct Tree {
    pub(super) index: usize,
    pub(super) is_upper_layer: bool,
    pub(super) ids: IdMap,
    pub(super) header: TreeHeader,
    /// The name of a single file. The root is then its parent, of which nothing else is replicated.
    pub(super) only_entry: Option<Vec<u8>>,
    /// If not all paths are replicated: those that are, with their ancestors.
    pub(super) wanted: Option<HashSet<Vec<u8>>>,
    pub(super) root: Inode,
    pub(super) model: Model,
    pub(super) watcher: SharedWatcher,
    /// The open files that the caller has named in this round.
    pub(super) named_open: Vec<Identity>,
    /// What may have been open at the end of the previous round.
    pub(super) recently_open: BTreeSet<NodeId>,
    pub(super) pending: Changes,
    /// For traced files, by inode number and node: where they may differ from the replica.
    pub(super) traced: BTreeMap<(u64, NodeId), RangeSet>,
    /// The flags of the immutable and append-only inodes.
    pub(super) locked: BTreeMap<NodeId, IFlags>,
    /// The entries that were left out, which a rename of an ancestor may bring in.
    pub(super) skipped: Changes,
    pub(super) orphan_directory: Option<NodeId>,
    pub(super) orphan_count: u64,
    /// The node that was last found to differ.
    pub(super) differing: Option<NodeId>,
    pub(super) buffer: Vec<u8>,
    open_directory: Option<(NodeId, Arc<Inode>)>,
}

impl Tree {
    pub(super) fn new(source: Source, watcher: SharedWatcher) -> Result<Self> {
        let index = watcher.lock().add_tree();
        let path = inode::as_path(&source.header.label).to_owned();
        let open = || {
            let root = Inode::new(source.directory)?;
            let mut tree = Self {
                index,
                header: source.header,
                only_entry: source.only_entry,
                wanted: source.wanted,
                root: root.lookup(b"")?,
                model: Model::new(),
                watcher,
                is_upper_layer: source.is_upper_layer,
                ids: source.ids,
                named_open: Vec::new(),
                recently_open: BTreeSet::new(),
                pending: Changes::default(),
                traced: BTreeMap::new(),
                locked: BTreeMap::new(),
                skipped: Changes::default(),
                orphan_directory: None,
                orphan_count: 0,
                differing: None,
                buffer: Vec::new(),
                open_directory: None,
            };
            tree.bind(ROOT, &root, Identity::of(&root)?);
            Ok(tree)
        };
        open().map_err(|error| Error::read(path, error))
    }

    /// Makes `node` the replica of `inode`. Whatever can change in it is read after this, when it is watched.
    pub(super) fn bind(&mut self, node: NodeId, inode: &Inode, identity: Identity) {
        self.watcher.lock().watch(self.index, inode, identity, node);
        self.model[node].source = Some(identity);
        self.mark_changed(node);
    }

    fn mark_changed(&mut self, node: NodeId) {
        self.pending.add_inode(node, Scope::Everything);
        if self.model.entries(node).is_some() {
            self.pending.entries.insert(node, None);
        }
    }

    pub(super) fn node_of(&self, identity: Identity) -> Option<NodeId> {
        self.watcher.lock().trees[self.index]
            .nodes
            .get(&identity)
            .copied()
    }

    /// Fails if the tree has a mount point. fanotify does not report a new one.
    pub(super) fn check_mounts(&self, mount_points: &[&Path]) -> Result<()> {
        if let Some(name) = &self.only_entry {
            let found = self.root.find(name);
            return found
                .map(drop)
                .map_err(|error| self.locate(error, ROOT, name));
        }
        let at_root = |error: io::Error| self.locate(error, ROOT, b"");
        let top = std::fs::read_link(self.root.magic_link()).map_err(at_root)?;
        for point in mount_points {
            let Ok(path) = point.strip_prefix(&top) else {
                continue;
            };
            if !self
                .header
                .excluded
                .iter()
                .any(|excluded| path.starts_with(inode::as_path(excluded)))
            {
                let path = path.as_os_str().as_bytes();
                self.root
                    .find(path)
                    .map_err(|error| self.locate(error, ROOT, path))?;
            }
        }
        Ok(())
    }

    /// Adds fanotify's reports to the pending changes.
    pub(super) fn collect_events(&mut self) {
        let mut watcher = self.watcher.lock();
        watcher.poll();
        self.pending
            .merge(std::mem::take(&mut watcher.trees[self.index].changes));
        self.open_directory = None;
    }

    /// Marks everything as changed if events may be missing.
    pub(super) fn cover_gap(&mut self, session: &mut Session<'_>) {
        let Some(cause) = self.watcher.lock().trees[self.index].take_gap() else {
            return;
        };
        session
            .round
            .fallbacks
            .insert(Fallback::Rescan(self.source_path(ROOT, b""), cause));
        for node in ROOT..self.model.end() {
            if self.model[node].source.is_some() {
                self.mark_changed(node);
            }
        }
    }

    /// Adds the tracer's reports to the pending changes.
    pub(super) fn collect_ranges(
        &mut self,
        changed: Option<&ChangedRanges>,
        session: &mut Session<'_>,
    ) {
        if changed.is_none() && !self.traced.is_empty() {
            self.report_whole_files("trace events were lost", session);
            for (&(_, node), ranges) in &mut self.traced {
                *ranges = RangeSet::all();
                // Otherwise a small write could make the freeze compare it whole.
                if !session.is_last_round {
                    self.pending.add_inode(node, Scope::Everything);
                }
            }
        }
        let mut has_whole_file = false;
        for (&number, new) in changed.into_iter().flatten() {
            for (&(_, node), ranges) in self.traced.range_mut((number, 0)..=(number, NodeId::MAX)) {
                new.below(u64::MAX).for_each(|range| ranges.insert(range));
                self.pending.add_inode(node, Scope::Everything);
                if let Body::File(blocks) = &self.model[node].body {
                    let size = blocks.size();
                    has_whole_file |=
                        size >= MIN_REPORTED_SIZE && new.below(size).next() == Some(0..size);
                }
            }
        }
        if has_whole_file {
            self.report_whole_files("the kernel has reported all of a file as changed", session);
        }
    }

    pub(super) fn report_whole_files(&self, cause: &str, session: &mut Session<'_>) {
        session.round.fallbacks.insert(Fallback::WholeFiles(
            self.source_path(ROOT, b""),
            cause.into(),
        ));
    }

    /// Finds a directory in the source. Returns `None` if it is not at the model's path; an event then says so.
    pub(super) fn find_directory(&mut self, node: NodeId) -> io::Result<Option<Arc<Inode>>> {
        if self
            .open_directory
            .as_ref()
            .is_none_or(|open| open.0 != node)
        {
            let found = self.verified(node, self.root.find(&self.model.path(node))?)?;
            self.open_directory = found.map(|inode| (node, Arc::new(inode)));
        }
        Ok(self.open_directory.as_ref().map(|open| Arc::clone(&open.1)))
    }

    /// Likewise for any node, with a fresh status.
    pub(super) fn find(&mut self, node: NodeId) -> io::Result<Option<Inode>> {
        let (parent, name) = self.model[node].links.first().cloned().unwrap_or_default();
        match self.find_directory(parent)? {
            Some(directory) => self.verified(node, directory.find(&name)?),
            None => Ok(None),
        }
    }

    fn verified(&self, node: NodeId, found: Option<Inode>) -> io::Result<Option<Inode>> {
        let identity = found.as_ref().map(Identity::of).transpose()?;
        Ok(found.filter(|_| identity == self.model[node].source))
    }

    /// Sends a request that names an entry of `directory`.
    pub(super) fn send_in(
        &self,
        directory: NodeId,
        request: &Request,
        session: &mut Session<'_>,
    ) -> Result<()> {
        if session.entered.replace((self.index, directory)) != session.entered {
            session.send(
                &Request::Enter {
                    tree: self.index as u32,
                    path: self.model.path(directory),
                },
                &[],
            )?;
        }
        session.send(request, &[])
    }

    pub(super) fn source_path(&self, node: NodeId, name: &[u8]) -> PathBuf {
        let relative = inode::join(&self.model.path(node), name);
        inode::as_path(&inode::join(&self.header.label, &relative)).into()
    }

    pub(super) fn locate(&self, error: impl Into<FileError>, node: NodeId, name: &[u8]) -> Error {
        error
            .into()
            .locate(|error| Error::read(self.source_path(node, name), error))
    }

    /// Returns something that has differed since the last call, or is yet to be compared.
    pub(super) fn take_unsettled(&mut self) -> Option<PathBuf> {
        let pending = self
            .pending
            .entries
            .keys()
            .chain(self.pending.inodes.keys())
            .next()
            .copied();
        self.differing
            .take()
            .or(pending)
            .map(|node| self.source_path(node, b""))
    }
}
