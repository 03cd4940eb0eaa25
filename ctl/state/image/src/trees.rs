// SPDX-License-Identifier: GPL-2.0
//! The image of copied trees, and the stale copy records that track them from host to host.

use crate::file::OpenFile;
use crate::filesync::StaleCopy;
use crate::tree::Tree;
use pmig_host::paths::is_below;
use pmig_sys::credentials::FileCredentials;
use pmig_sys::credentials::Privileges;
use pmig_sys::file::Status;
use pmig_sys::procfs;
use pmig_wire::file::open;
use pmig_wire::filesync::CopiedNode;
use pmig_wire::filesync::REMNANT_CONFLICT;
use pmig_wire::filesync::REMNANT_DIRECTORY;
use pmig_wire::filesync::REMNANT_ROOT;
use std::collections::HashMap;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;
use std::sync::Arc;

/// The directory trees that are copied with the processes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CopiedTrees {
    /// Their top directories.
    pub roots: Vec<Root>,
    /// Their directories, symlinks and further hard links, parents first.
    pub nodes: Vec<Node>,
    /// On the source, the closed files of a capture.
    pub handles: Handles,
    /// On the source: they go into a checkpoint, which has all files that are open for writing too, and no other checkpoint.
    pub is_checkpoint: bool,
    /// On the source: whether an unprivileged user has asked, who gets only his own files.
    pub is_unprivileged: bool,
    /// On the source: the scratch directories of the mount namespace, if that is not saved with them.
    pub inherited_mounts: Option<Vec<Vec<u8>>>,
}

/// The top directory of a copied tree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Root {
    /// Its path as seen from the initial root.
    pub path: Vec<u8>,
    /// Whether the user has not named it.
    pub is_optional: bool,
    /// Whether it is on a network file system, which only a checkpoint copies.
    pub is_shared: bool,
}

/// A directory, symlink or further hard link in a copied tree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// The fixed part.
    pub node: CopiedNode,
    /// Its path as seen from the initial root.
    pub path: Vec<u8>,
    /// The text of a symlink, or the path of the file that a hard link names.
    pub target: Vec<u8>,
}

/// `O_PATH` descriptors by file ID. Processes that are not frozen may rename or delete a file before it is sent.
#[derive(Debug, Clone, Default)]
pub struct Handles(pub HashMap<u32, Arc<OwnedFd>>);

/// Handles are no part of the image.
impl PartialEq for Handles {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Handles {}

impl Handles {
    /// Returns the procfs link to file `id`.
    pub fn link(&self, id: u32) -> Option<String> {
        Some(procfs::path::own_fd(self.0.get(&id)?.as_raw_fd()))
    }
}

impl CopiedTrees {
    /// Returns the innermost root that `path` is in.
    pub fn root_of(&self, path: &[u8]) -> Option<&Root> {
        let around = self.roots.iter().filter(|root| is_below(path, &root.path));
        around.max_by_key(|root| root.path.len())
    }

    /// Returns whether `path` is in one of the trees.
    pub fn contains(&self, path: &[u8]) -> bool {
        self.root_of(path).is_some()
    }

    /// Returns whether `path` is in a tree that the user has not named.
    pub fn is_optional(&self, path: &[u8]) -> bool {
        self.root_of(path).is_some_and(|root| root.is_optional)
    }

    /// Returns whether a file of the trees is left out.
    pub fn omits(&self, path: &[u8], status: &Status) -> bool {
        self.is_checkpoint
            && status.kind() == libc::S_IFREG
            && pmig_checkpoint::series::is_own(path)
    }

    /// Returns whether there is a node at `path`.
    pub fn has_node(&self, path: &[u8]) -> bool {
        let by_path = |one: &Node| one.path.as_slice().cmp(path);
        self.nodes.binary_search_by(by_path).is_ok()
    }
}

impl Tree {
    /// Returns whether the processes are a service whose data is in the host's directories.
    pub fn is_plain_service(&self) -> bool {
        !self.services.is_empty() && self.container.is_none() && !self.has_other_root()
    }

    /// Returns whether it was captured frozen. Before the restore begins, only a checkpoint is.
    pub fn has_registers(&self) -> bool {
        let mut threads = self.processes.iter().flat_map(|image| &image.threads);
        threads.any(|thread| !thread.registers.is_empty())
    }

    /// Returns the unprivileged user whose files alone are copied.
    pub fn owner_of_copies(&self) -> Option<FileCredentials> {
        // Processes with a user namespace have no such credentials, and are refused later.
        const NOBODY: u32 = 65534;
        let nobody = || FileCredentials {
            uid: NOBODY,
            gid: NOBODY,
            ..FileCredentials::default()
        };
        let user = self
            .copied
            .is_unprivileged
            .then(|| self.file_credentials().unwrap_or_else(nobody));
        user.map(|own| own.with(Privileges::None))
    }

    /// Returns whether `of` is a file of a copied tree that no process has open.
    pub fn is_closed_in_copied_tree(&self, of: &OpenFile) -> bool {
        of.has(open::FOLLOWS) && self.copied.contains(&of.path) && !self.is_private(&of.path)
    }
}

impl Node {
    /// Returns the file type bits of its mode.
    pub fn kind(&self) -> u32 {
        self.node.mode.get() & libc::S_IFMT
    }

    pub fn mtime(&self) -> (i64, u32) {
        let node = &self.node;
        (node.mtime_seconds.get(), node.mtime_nanoseconds.get())
    }
}

impl StaleCopy {
    /// Describes the directory, symlink or file at `path`.
    pub fn of(path: &[u8], status: &Status) -> Self {
        let (size, mtime) = match status.kind() {
            // Staging changes the size and mtime of a directory, so its owner and mode tell whether it is unchanged.
            libc::S_IFDIR => {
                let owner = (u64::from(status.uid) << 32) | u64::from(status.gid);
                (REMNANT_DIRECTORY, (owner as i64, status.mode))
            }
            _ => (
                status.size,
                (status.mtime_seconds, status.mtime_nanoseconds),
            ),
        };
        Self {
            path: path.to_vec(),
            inode: status.inode,
            size,
            mtime,
            ctime_ns: Some(Self::ctime_of(status)),
        }
    }

    /// Returns the value for [`Self::ctime_ns`].
    pub fn ctime_of(status: &Status) -> u64 {
        let seconds = (status.ctime_seconds as u64).wrapping_mul(1_000_000_000);
        seconds.wrapping_add(status.ctime_nanoseconds.into())
    }

    /// Returns whether it has the inode number, size and mtime of `other`.
    pub fn has_version_of(&self, other: &Self) -> bool {
        (self.inode, self.size, self.mtime) == (other.inode, other.size, other.mtime)
    }

    /// Builds a [`REMNANT_ROOT`] or [`REMNANT_CONFLICT`] record.
    pub fn marker(path: &[u8], kind: u64) -> Self {
        Self {
            path: path.to_vec(),
            inode: 0,
            size: kind,
            mtime: (0, 0),
            ctime_ns: None,
        }
    }

    /// Returns whether it describes no file, but says something about its path.
    pub fn is_marker(&self) -> bool {
        [REMNANT_ROOT, REMNANT_CONFLICT].contains(&self.size)
    }
}

/// Maximum number of roots, which are searched for every file.
pub const MAX_ROOTS: usize = 256;
