// SPDX-License-Identifier: GPL-2.0
//! Finds the inodes and directory entries of trees that have changed.

use super::polled::Polled;
use crate::digest::HashKey;
use crate::inode::Inode;
use pmig_sys::file_changes;
use pmig_sys::file_changes::Event;
use pmig_sys::file_changes::EventFile;
use pmig_sys::procfs::tasks;
use rustix::fs::FileType;
use std::collections::btree_map::Entry;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::ffi::CString;
use std::io;
use std::num::NonZeroU8;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::SystemTime;

const READ_EVENTS: u64 = libc::FAN_OPEN | libc::FAN_CLOSE_NOWRITE;
const DATA_EVENTS: u64 = libc::FAN_MODIFY | libc::FAN_CLOSE_WRITE;
/// chattr has no event, and works on a read-only file descriptor. XFS changes the mtimes of directories that it exchanges.
const INODE_EVENTS: u64 = DATA_EVENTS | libc::FAN_ATTRIB | READ_EVENTS | libc::FAN_MOVE_SELF;
const ENTRY_EVENTS: u64 = libc::FAN_CREATE | libc::FAN_DELETE | libc::FAN_MOVE;
const ALL_EVENTS: u64 = INODE_EVENTS | ENTRY_EVENTS | libc::FAN_ONDIR;
/// A directory with more changed names is listed again, which bounds the memory for short-lived names.
const MAX_NAMES: usize = 4096;
const MAX_WRITERS: usize = 3;
const ZFS_SUPER_MAGIC: libc::c_long = 0x2fc1_2fc1;
/// Others, such as NFS, FUSE and overlayfs, can change without an event.
const LOCAL_FILE_SYSTEMS: [libc::c_long; 6] = [
    libc::EXT4_SUPER_MAGIC,
    libc::XFS_SUPER_MAGIC,
    libc::BTRFS_SUPER_MAGIC,
    libc::TMPFS_MAGIC,
    libc::F2FS_SUPER_MAGIC,
    ZFS_SUPER_MAGIC,
];

/// The number of an inode in the sender's model. It is never reused.
pub(crate) type NodeId = u32;

/// A digest of an inode's device and file handle. Unlike the inode number, it is not reused.
///
/// One bit is fixed, so that an `Option` of it is no larger. The model has one for each inode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Identity(NonZeroU8, [u8; 15]);

impl Identity {
    fn new(device: u64, handle: &[u8]) -> Self {
        let [first, rest @ ..] = HashKey([0; 32]).digest(&[&device.to_le_bytes(), handle].concat());
        Self(NonZeroU8::MIN | first, rest)
    }

    pub(crate) fn of(inode: &Inode) -> io::Result<Self> {
        Ok(Self::new(
            inode.status.st_dev,
            &file_changes::fanotify_handle(inode.file.as_fd())?,
        ))
    }
}

/// What may have changed in an inode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    Attributes,
    Everything,
}

/// What has to be compared.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    pub(crate) inodes: BTreeMap<NodeId, Scope>,
    /// The names in each directory; `None` for all.
    pub(crate) entries: BTreeMap<NodeId, Option<BTreeSet<Vec<u8>>>>,
    /// The files that other processes have opened.
    pub(crate) opened: BTreeSet<NodeId>,
}

impl Changes {
    pub(crate) fn add_inode(&mut self, node: NodeId, scope: Scope) {
        let known = self.inodes.entry(node).or_insert(scope);
        *known = scope.max(*known);
    }

    pub(crate) fn add_entry(&mut self, directory: NodeId, name: &[u8]) {
        match self
            .entries
            .entry(directory)
            .or_insert(Some(BTreeSet::new()))
        {
            Some(names) if names.len() < MAX_NAMES => drop(names.insert(name.to_vec())),
            names => *names = None,
        }
    }

    pub(crate) fn merge(&mut self, other: Self) {
        self.opened.extend(other.opened);
        for (node, scope) in other.inodes {
            self.add_inode(node, scope);
        }
        for (directory, names) in other.entries {
            match names {
                Some(names) => names
                    .iter()
                    .for_each(|name| self.add_entry(directory, name)),
                None => drop(self.entries.insert(directory, None)),
            }
        }
    }
}

/// The fanotify group for one `st_dev`. A group cannot have marks in two btrfs subvolumes.
struct Group {
    file: OwnedFd,
    marks_inodes: bool,
}

impl Group {
    fn new(inode: &Inode) -> io::Result<Self> {
        if !LOCAL_FILE_SYSTEMS.contains(&rustix::fs::fstatfs(&inode.file)?.f_type) {
            return Err(io::Error::other(
                "the file system does not report all changes",
            ));
        }
        let unlimited = libc::FAN_UNLIMITED_QUEUE | libc::FAN_UNLIMITED_MARKS;
        let file = file_changes::fanotify_group(
            unlimited | libc::FAN_NONBLOCK | libc::FAN_REPORT_FID | libc::FAN_REPORT_DFID_NAME,
        )?;
        let mut group = Self {
            file,
            marks_inodes: false,
        };
        match group.mark(inode, libc::FAN_MARK_FILESYSTEM, ALL_EVENTS) {
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                group.marks_inodes = true
            }
            result => result?,
        }
        Ok(group)
    }

    fn mark(&self, inode: &Inode, kind: u32, mask: u64) -> io::Result<()> {
        let path = CString::new(inode.magic_link())?;
        pmig_sys::file::fanotify_mark(
            self.file.as_fd(),
            &path,
            libc::FAN_MARK_ADD | kind,
            mask as u32,
        )
    }
}

/// The file handles of the inodes that have had any event.
#[derive(Clone)]
pub(crate) struct Touched {
    pub(crate) since: SystemTime,
    pub(crate) handles: BTreeMap<NodeId, Vec<u8>>,
}

/// The watched inodes of a tree, and their changes.
#[derive(Default)]
pub(crate) struct WatchedTree {
    pub(crate) nodes: BTreeMap<Identity, NodeId>,
    /// A receiver sets it at the start, and again in the last round.
    pub(crate) touched: Option<Touched>,
    pub(crate) changes: Changes,
    /// The inodes that have certainly been written, renamed, linked or unlinked.
    pub(crate) altered: BTreeSet<NodeId>,
    /// The first of the other processes that have written to a replica, described while they may still have run.
    writers: BTreeMap<u32, String>,
    /// Why some inodes are not watched.
    unwatched: Option<String>,
    /// Why events are missing since the last [`Self::take_gap`].
    pub(crate) lost: Option<String>,
}

impl WatchedTree {
    /// Stores to a mapping have no event, and so no writer.
    pub(crate) fn writers(&self) -> String {
        match self.writers.is_empty() {
            true => "another process".into(),
            false => Vec::from_iter(self.writers.values().cloned()).join(" or "),
        }
    }

    /// Returns why the changes since the last call are incomplete, if they are.
    pub(crate) fn take_gap(&mut self) -> Option<String> {
        self.lost.take().or_else(|| self.unwatched.clone())
    }
}

/// Whose changes are reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Writers {
    All,
    OtherProcesses,
    Nobody,
}

pub(crate) type SharedWatcher = Arc<Polled<Watcher>>;

/// Watches any number of trees with one thread, and one group for each device.
pub(crate) struct Watcher {
    writers: Writers,
    groups: BTreeMap<u64, Group>,
    pub(crate) trees: Vec<WatchedTree>,
}

impl Watcher {
    pub(crate) fn start(writers: Writers) -> io::Result<SharedWatcher> {
        let watcher = Self {
            writers,
            groups: BTreeMap::new(),
            trees: Vec::new(),
        };
        Polled::new(watcher, Self::poll).map(Arc::new)
    }

    pub(crate) fn add_tree(&mut self) -> usize {
        self.trees.push(WatchedTree::default());
        self.trees.len() - 1
    }

    pub(crate) fn has_device(&self, device: u64) -> bool {
        self.groups.contains_key(&device)
    }

    /// Reports the changes of `inode` from now on.
    pub(crate) fn watch(&mut self, tree: usize, inode: &Inode, identity: Identity, node: NodeId) {
        self.trees[tree].nodes.insert(identity, node);
        if self.writers != Writers::Nobody && self.trees[tree].unwatched.is_none() {
            self.trees[tree].unwatched = self
                .mark(inode)
                .err()
                .map(|error| format!("fanotify: {error}"));
        }
    }

    fn mark(&mut self, inode: &Inode) -> io::Result<()> {
        let group = match self.groups.entry(inode.status.st_dev) {
            Entry::Occupied(group) => group.into_mut(),
            Entry::Vacant(vacant) => vacant.insert(Group::new(inode)?),
        };
        match (group.marks_inodes, inode.file_type()) {
            (false, _) => Ok(()),
            (true, FileType::Directory) => group.mark(inode, libc::FAN_MARK_INODE, ALL_EVENTS),
            (true, _) => group.mark(inode, libc::FAN_MARK_INODE, INODE_EVENTS),
        }
    }

    /// Tries to keep `inode` cached, without a file descriptor.
    pub(crate) fn pin(&self, inode: &Inode) {
        if let Some(group) = self.groups.get(&inode.status.st_dev) {
            let _ = group.mark(inode, libc::FAN_MARK_INODE, INODE_EVENTS);
        }
    }

    pub(crate) fn poll(&mut self) {
        let own_pid = std::process::id();
        for (&device, group) in &self.groups {
            let result = file_changes::drain_events(group.file.as_fd(), |event| {
                let is_write = event.mask & (libc::FAN_MODIFY | ENTRY_EVENTS) != 0;
                let writer =
                    (is_write && self.writers == Writers::OtherProcesses).then_some(event.pid);
                let mask = match (event.pid == own_pid, self.writers) {
                    (false, _) => event.mask,
                    (true, Writers::All) => event.mask & !READ_EVENTS,
                    (true, _) => return,
                };
                record(event, (mask, writer), device, &mut self.trees);
            });
            let lost = match result {
                Ok(is_complete) => (!is_complete).then(|| "events were lost".to_owned()),
                Err(error) => Some(error.to_string()),
            };
            if let Some(error) = lost {
                for tree in &mut self.trees {
                    tree.lost = Some(format!("fanotify: {error}"));
                }
            }
        }
    }
}

/// Notes the bits `mask` of an `event` in the trees that have its inodes.
fn record(
    event: Event<'_>,
    (mask, writer): (u64, Option<u32>),
    device: u64,
    trees: &mut [WatchedTree],
) {
    if mask & !libc::FAN_ONDIR == 0 {
        return;
    }
    let scope = if mask & DATA_EVENTS == 0 {
        Scope::Attributes
    } else {
        Scope::Everything
    };
    // Unlike other attributes, a changed link count is reported without a parent.
    let first = event.files().next().map(|file| file.kind);
    let is_relinked = mask & libc::FAN_ATTRIB != 0 && first == Some(libc::FAN_EVENT_INFO_TYPE_FID);
    let is_altered = is_relinked || mask & (libc::FAN_MODIFY | libc::FAN_MOVE_SELF) != 0;
    for EventFile {
        kind, handle, name, ..
    } in event.files()
    {
        let is_parent = kind == libc::FAN_EVENT_INFO_TYPE_DFID_NAME && name != b".";
        if is_parent && mask & ENTRY_EVENTS == 0 {
            continue;
        }
        let identity = Identity::new(device, handle);
        for WatchedTree {
            nodes,
            changes,
            altered,
            touched,
            writers,
            ..
        } in &mut *trees
        {
            let Some(&node) = nodes.get(&identity) else {
                continue;
            };
            if let Some(touched) = touched {
                touched.handles.insert(node, handle.to_vec());
            }
            if let Some(pid) = writer.filter(|_| writers.len() < MAX_WRITERS) {
                writers.entry(pid).or_insert_with(|| tasks::describe(pid));
            }
            changes.add_inode(node, scope);
            if is_altered && !is_parent {
                altered.insert(node);
            }
            if is_parent {
                changes.add_entry(node, name);
            } else if mask & (libc::FAN_OPEN | libc::FAN_ONDIR) == libc::FAN_OPEN {
                changes.opened.insert(node);
            }
        }
    }
}
