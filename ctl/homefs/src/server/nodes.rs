// SPDX-License-Identifier: GPL-2.0
//! The inodes that a client knows by number, whatever becomes of their names.
//!
//! A client's kernel forgets them only when it needs memory. So a node keeps its file handle, and a file descriptor only
//! while it is in use: that would also keep the blocks of a removed file.

use crate::automount;
use crate::credentials;
use crate::paths;
use crate::paths::Roots;
use crate::protocol::Attributes;
use crate::protocol::NodeNumber;
use crate::server::grants::Grants;
use crate::trail::Renewed;
use crate::trail::Trail;
use nix::errno::Errno;
use nix::fcntl;
use nix::fcntl::OFlag;
use nix::sys::stat::Mode;
use pmig_sys::file;
use pmig_sys::gone::UnlessGone;
use std::collections::HashMap;
use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::Weak;
use std::time::Duration;
use std::time::Instant;

/// Lower numbers are those of served directories.
const FIRST_NUMBER: NodeNumber = 1 << 16;
/// A client gives back those of idle files long before.
const MAX_NODES: usize = 1 << 20;
/// A file that is replaced between its lookup and its open can still be opened for so long.
const HOLD_TIME: Duration = Duration::from_secs(3);
/// With more file descriptors than this, they are held only for one request.
const MAX_HELD: usize = 2048;

/// The mount ID, the device and the inode number.
type Identity = (u64, u64, u64);

/// The last number, and each node with its references.
pub(super) type SavedNodes = (NodeNumber, Vec<(NodeNumber, u64, Trail)>);

/// What `open_by_handle_at` needs.
#[derive(Debug)]
struct FileHandle {
    mount: Arc<File>,
    /// The type and the bytes, which include the generation.
    value: (i32, Vec<u8>),
}

#[derive(Debug)]
enum Anchor {
    Handle(FileHandle),
    /// For a file system whose handles are not known to last.
    File(Arc<File>),
}

#[derive(Debug)]
struct Node {
    identity: Identity,
    anchor: Anchor,
    references: u64,
    is_remote: bool,
}

/// All that a node needs of a file whose file system may hang.
#[derive(Debug)]
pub(super) struct Remote {
    /// With `O_PATH`.
    file: Arc<File>,
    identity: Identity,
    pub(super) attributes: Attributes,
    /// The path of a directory of autofs.
    trigger: Option<PathBuf>,
}

impl Remote {
    /// Returns `None` for a local file. `device` is known to be remote. One of autofs must have no file that lacks a node.
    pub(super) fn of(file: &File, device: Option<u64>) -> io::Result<Option<Self>> {
        let attributes = paths::stat(file)?;
        let is_known = Some(attributes.device) == device;
        if !is_known && !file::may_be_shared(file.as_fd()) {
            return Ok(None);
        }
        let is_trigger = !is_known && attributes.is_directory() && automount::is_trigger(file)?;
        Ok(Some(Self {
            file: path_of(file)?,
            identity: identity(file, &attributes)?,
            attributes,
            trigger: is_trigger.then(|| paths::path_of(file)).transpose()?,
        }))
    }
}

#[derive(Debug, Default)]
pub(super) struct Nodes {
    all: HashMap<NodeNumber, Node>,
    by_identity: HashMap<Identity, NodeNumber>,
    /// The `O_PATH` file descriptors of nodes with a file handle, and when each was last used.
    held: HashMap<NodeNumber, (Arc<File>, Instant)>,
    mounts: HashMap<u64, Weak<File>>,
    /// The directories of autofs, each with its path.
    triggers: HashMap<NodeNumber, PathBuf>,
    last: NodeNumber,
}

fn identity(file: &File, own: &Attributes) -> io::Result<Identity> {
    Ok((file::mount_id(file.as_fd())?, own.device, own.inode))
}

/// Returns an `O_PATH` file descriptor, which neither keeps locks nor counts as an open.
fn path_of(file: &File) -> io::Result<Arc<File>> {
    let flags = OFlag::O_PATH | OFlag::O_CLOEXEC;
    Ok(Arc::new(
        fcntl::open(paths::link(file)?.as_c_str(), flags, Mode::empty())?.into(),
    ))
}

impl Nodes {
    pub(super) fn new(roots: &Roots) -> io::Result<Self> {
        let mut nodes = Self::default();
        for (index, root) in &roots.0 {
            let own = paths::stat(root)?;
            let identity = identity(root, &own)?;
            // It brings the file descriptor of its mount, for the regular files in it.
            let handle = nodes.handle_of(root, &own, identity.0)?;
            let anchor = handle.map_or_else(|| Anchor::File(root.clone()), Anchor::Handle);
            nodes.insert(*index, identity, anchor, file::may_be_shared(root.as_fd()));
        }
        Ok(nodes)
    }

    /// Returns the nodes that have a name, and that are not only `grants`.
    pub(super) fn save(&mut self, root: &File, grants: &Grants) -> io::Result<SavedNodes> {
        let numbers = self
            .all
            .iter()
            .map(|(number, node)| (*number, node.references));
        let numbers: Vec<_> = numbers
            .filter(|(number, _)| *number >= FIRST_NUMBER)
            .collect();
        let mut all = Vec::new();
        for (number, references) in numbers {
            if let Some(file) = self
                .open(number)
                .unless_gone()?
                .filter(|file| grants.check(file).is_ok())
            {
                all.extend(Trail::of(root, &file)?.map(|trail| (number, references, trail)));
            }
        }
        // A directory brings the file descriptor of its mount.
        all.sort_unstable_by_key(|(number, ..)| *number);
        Ok((self.last, all))
    }

    pub(super) fn resume(
        &mut self,
        root: &File,
        renewed: &Renewed,
        (last, all): SavedNodes,
    ) -> io::Result<()> {
        self.last = last;
        for (number, references, trail) in all {
            if let Some((file, _)) = trail.follow(root, renewed)? {
                let own = paths::stat(&file)?;
                let identity = identity(&file, &own)?;
                self.bind(number, &file, &own, identity)?;
                self.all
                    .entry(number)
                    .and_modify(|node| node.references = references);
            }
        }
        Ok(())
    }

    /// Makes `number` the node of a file. It keeps its references.
    fn bind(
        &mut self,
        number: NodeNumber,
        file: &File,
        own: &Attributes,
        identity: Identity,
    ) -> io::Result<()> {
        if self.mount(identity.0).is_none()
            && let Some(remote) = Remote::of(file, None)?
        {
            self.bind_remote(number, remote);
            return Ok(());
        }
        let anchor = match self.handle_of(file, own, identity.0)? {
            Some(handle) => Anchor::Handle(handle),
            None => Anchor::File(path_of(file)?),
        };
        self.triggers.remove(&number);
        self.insert(number, identity, anchor, false);
        Ok(())
    }

    fn bind_remote(&mut self, number: NodeNumber, remote: Remote) {
        match remote.trigger {
            Some(path) => self.triggers.insert(number, path),
            None => self.triggers.remove(&number),
        };
        self.insert(number, remote.identity, Anchor::File(remote.file), true);
    }

    /// Makes an automount point the `root` of what is mounted there.
    pub(super) fn enter(
        &mut self,
        number: NodeNumber,
        root: &File,
        remote: Option<Remote>,
    ) -> io::Result<()> {
        match remote {
            // A lookup has found that mount meanwhile.
            _ if !self.is_trigger(number) => {}
            Some(remote) => self.bind_remote(number, remote),
            None => {
                let own = paths::stat(root)?;
                self.bind(number, root, &own, identity(root, &own)?)?;
            }
        }
        Ok(())
    }

    fn insert(&mut self, number: NodeNumber, identity: Identity, anchor: Anchor, is_remote: bool) {
        let old = self.all.remove(&number);
        if let Some(old) = &old {
            self.by_identity.remove(&old.identity);
        }
        let node = Node {
            identity,
            anchor,
            references: old.map_or(0, |old| old.references),
            is_remote,
        };
        self.all.insert(number, node);
        self.by_identity.insert(identity, number);
    }

    /// Returns an open directory of a mount that is known to be local.
    fn mount(&self, id: u64) -> Option<Arc<File>> {
        self.mounts.get(&id).and_then(Weak::upgrade)
    }

    fn handle_of(
        &mut self,
        file: &File,
        own: &Attributes,
        mount_id: u64,
    ) -> io::Result<Option<FileHandle>> {
        let mount = match self.mount(mount_id) {
            Some(mount) => mount,
            None if !own.is_directory() || file::may_be_shared(file.as_fd()) => return Ok(None),
            // It must not have `O_PATH`, and is never read.
            None => Arc::new(credentials::as_root(|| {
                paths::reopen(file, libc::O_RDONLY)
            })?),
        };
        self.mounts.insert(mount_id, Arc::downgrade(&mount));
        match file::handle_of(&paths::link(file)?) {
            Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => Ok(None),
            value => Ok(Some(FileHandle {
                mount,
                value: value?,
            })),
        }
    }

    /// Returns the number of a file, and counts a reference to it.
    pub(super) fn refer(&mut self, file: &File, own: &Attributes) -> io::Result<NodeNumber> {
        let identity = identity(file, own)?;
        let number = match self.known(file, identity)? {
            Some(number) => number,
            None => {
                let number = self.new_number(file, own)?;
                self.bind(number, file, own, identity).map(|()| number)?
            }
        };
        if let Some(node) = self.all.get_mut(&number) {
            node.references += 1;
            if matches!(node.anchor, Anchor::Handle(_)) && !self.held.contains_key(&number) {
                self.hold(number, path_of(file)?);
            }
        }
        self.held
            .entry(number)
            .and_modify(|(_, used_at)| *used_at = Instant::now());
        Ok(number)
    }

    /// Like [`Self::refer`], without a call to its file system.
    pub(super) fn refer_remote(&mut self, remote: Remote) -> io::Result<NodeNumber> {
        let known = self.by_identity.get(&remote.identity).copied();
        let number = known.map_or_else(|| self.new_number(&remote.file, &remote.attributes), Ok)?;
        if known.is_none() {
            self.bind_remote(number, remote);
        }
        self.all
            .entry(number)
            .and_modify(|node| node.references += 1);
        Ok(number)
    }

    fn known(&self, file: &File, identity: Identity) -> io::Result<Option<NodeNumber>> {
        let Some(number) = self.by_identity.get(&identity).copied() else {
            return Ok(None);
        };
        let is_same = match self.all.get(&number).map(|node| &node.anchor) {
            // Its inode number may have been reused.
            Some(Anchor::Handle(handle)) if !self.held.contains_key(&number) => {
                file::handle_of(&paths::link(file)?)? == handle.value
            }
            anchor => anchor.is_some(),
        };
        Ok(is_same.then_some(number))
    }

    /// Returns the number for a file that has none.
    fn new_number(&mut self, file: &File, own: &Attributes) -> io::Result<NodeNumber> {
        if self.all.len() >= MAX_NODES {
            return Err(Errno::ENFILE.into());
        }
        // A process at home may have triggered an automount.
        if own.is_directory() && !self.triggers.is_empty() {
            let path = paths::path_of(file).unless_unreadable()?;
            if let Some((&number, _)) = self
                .triggers
                .iter()
                .find(|(_, point)| Some(*point) == path.as_ref())
            {
                return Ok(number);
            }
        }
        loop {
            self.last = self.last.wrapping_add(1).max(FIRST_NUMBER);
            if !self.all.contains_key(&self.last) {
                return Ok(self.last);
            }
        }
    }

    fn hold(&mut self, number: NodeNumber, file: Arc<File>) {
        if self.held.len() >= MAX_HELD {
            let mut times: Vec<Instant> = self.held.values().map(|(_, used_at)| *used_at).collect();
            let median = *times.select_nth_unstable(MAX_HELD / 2).1;
            self.close_unused_since(median);
        }
        self.held.insert(number, (file, Instant::now()));
    }

    /// Returns an `O_PATH` file descriptor. It fails with `ENOENT` for a file that has been removed.
    pub(super) fn open(&mut self, number: NodeNumber) -> io::Result<Arc<File>> {
        if let Some((file, used_at)) = self.held.get_mut(&number) {
            *used_at = Instant::now();
            return Ok(file.clone());
        }
        let FileHandle { mount, value } = match &self.all.get(&number).ok_or(Errno::ENOENT)?.anchor
        {
            Anchor::File(file) => return Ok(file.clone()),
            Anchor::Handle(handle) => handle,
        };
        let file =
            match credentials::as_root(|| file::open_by_handle(mount.as_fd(), value.0, &value.1)) {
                Err(error) if error.raw_os_error() == Some(libc::ESTALE) => {
                    return Err(Errno::ENOENT.into())
                }
                file => Arc::new(File::from(file?)),
            };
        self.hold(number, file.clone());
        Ok(file)
    }

    /// Keeps the node of a removed directory, which may still be a working directory. Its file handle no longer opens.
    pub(super) fn keep_removed(&mut self, directory: File) -> Option<NodeNumber> {
        let identity = paths::stat(&directory).and_then(|own| identity(&directory, &own));
        let number = *self.by_identity.get(&identity.ok()?)?;
        self.all.get_mut(&number)?.anchor = Anchor::File(Arc::new(directory));
        Some(number)
    }

    /// Returns whether the entry `name` of `parent` leads to the node `child`.
    pub(super) fn leads_to(
        &mut self,
        parent: NodeNumber,
        name: &[u8],
        child: NodeNumber,
    ) -> io::Result<bool> {
        let directory = self.open(parent)?;
        if self.is_held_entry((parent, &directory), name, child) {
            return Ok(true);
        }
        let remote = self.all.get(&child).filter(|own| own.is_remote);
        if let Some(own) = remote.filter(|_| !self.is_remote(parent)) {
            // It is the root of its mount.
            return Ok(paths::mount_at(&directory, name)? == own.identity.0);
        }
        let file = paths::resolve(&directory, name)?;
        let identity = identity(&file, &paths::stat(&file)?)?;
        Ok(self.known(&file, identity)? == Some(child))
    }

    /// The usual case of [`Self::leads_to`], in one system call: each open has it for every directory of its path.
    fn is_held_entry(
        &mut self,
        (parent, directory): (NodeNumber, &File),
        name: &[u8],
        child: NodeNumber,
    ) -> bool {
        let identity = |number| self.all.get(&number).map(|node| node.identity);
        // While it is held, no other file gets its inode number.
        let (Some((mount, ..)), Some(wanted), Some((_, used_at))) =
            (identity(parent), identity(child), self.held.get_mut(&child))
        else {
            return false;
        };
        *used_at = Instant::now();
        let name = CString::new(name).ok();
        let name = name.filter(|own| own != c".." && !own.as_bytes().contains(&b'/'));
        let found = name.and_then(|name| file::status_at(directory.as_fd(), &name).ok());
        found.is_some_and(|own| !own.is_mount() && (mount, own.device, own.inode) == wanted)
    }

    /// Drops references. Returns whether they were the last.
    pub(super) fn forget(&mut self, number: NodeNumber, references: u64) -> bool {
        let Some(node) = self.all.get_mut(&number).filter(|_| number >= FIRST_NUMBER) else {
            return false;
        };
        node.references = node.references.saturating_sub(references);
        if node.references != 0 {
            return false;
        }
        if self.by_identity.get(&node.identity) == Some(&number) {
            self.by_identity.remove(&node.identity);
        }
        self.all.remove(&number);
        self.held.remove(&number);
        self.triggers.remove(&number);
        true
    }

    /// Returns whether the file system of a node may hang.
    pub(super) fn is_remote(&self, number: NodeNumber) -> bool {
        self.all.get(&number).is_some_and(|node| node.is_remote)
    }

    pub(super) fn is_trigger(&self, number: NodeNumber) -> bool {
        self.triggers.contains_key(&number)
    }

    /// Returns the inode of a node, without a system call.
    pub(super) fn inode(&self, number: NodeNumber) -> Option<paths::Inode> {
        let (_, device, inode) = self.all.get(&number)?.identity;
        Some((device, inode))
    }

    pub(super) fn contains(&self, number: NodeNumber) -> bool {
        self.all.contains_key(&number)
    }

    pub(super) fn holds_files(&self) -> bool {
        !self.held.is_empty()
    }

    pub(super) fn close_idle(&mut self) {
        if let Some(limit) = Instant::now().checked_sub(HOLD_TIME) {
            self.close_unused_since(limit);
        }
    }

    /// One that somebody else refers to stays: the handle of an open file does not open once it is removed.
    fn close_unused_since(&mut self, limit: Instant) {
        self.held
            .retain(|_, (file, used_at)| *used_at > limit || Arc::strong_count(file) > 1);
    }
}
