// SPDX-License-Identifier: GPL-2.0
//! Messages between an agent and the server or FUSE client of homefs, which are in the crate `pmig-homefs`.

use crate::spec::Origin;
use serde::Deserialize;
use serde::Serialize;

/// The credentials with which files are accessed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileUser {
    /// The fsuid.
    pub uid: u32,
    /// The fsgid.
    pub gid: u32,
    /// The supplementary groups.
    pub groups: Vec<u32>,
}

/// The first message for one end of homefs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum FilesSetup {
    /// It comes with the directories, and then a socket. The server ends with that socket, unless it has got
    /// [`crate::mailbox::Order::Keep`].
    Server(FileUser),
    /// It comes with this host's own directories, and then `/dev/fuse`.
    Client(ClientSetup),
}

/// A path below one of the served directories.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Place {
    /// The index of that directory.
    pub root: u32,
    /// Relative to it; empty for the directory itself.
    pub path: Vec<u8>,
}

/// What a client needs to know.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ClientSetup {
    /// Whose files they are.
    pub user: FileUser,
    /// The [`Place::root`] of each directory that comes with this.
    pub roots: Vec<u32>,
    /// The mapped files that this host has too. They are read here.
    pub twins: Vec<Place>,
    /// Kept for the next migration.
    pub image: Vec<u8>,
}

/// A client's answer to [`crate::mailbox::Order::Describe`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientOutline {
    /// See [`ClientSetup::image`].
    pub image: Vec<u8>,
    /// The home node, once the processes are committed.
    pub origin: Option<Origin>,
    /// Whether the server can be reached.
    pub is_linked: bool,
    /// Whether it shows this host's own directories for good.
    pub is_severed: bool,
    /// Whether the processes have ever taken a lock.
    pub has_locked: bool,
    /// The number of open files through which they have.
    pub locked_files: u32,
}

/// What owns a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockOwner {
    /// A POSIX lock of the process with this host PID.
    Process(u32),
    /// An OFD lock.
    OpenFile,
    /// A `flock` lock.
    Whole,
}

/// The bytes from `start` to `last` of a file, locked for reading or writing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockRange {
    /// The first byte.
    pub start: u64,
    /// The last byte; `i64::MAX` for all that follow.
    pub last: u64,
    /// Whether it is a write lock.
    pub is_exclusive: bool,
}

/// The answer to [`pmig_sys::file::HOMEFS_LOCKS`]: the locks that were taken through an open file, or `None` if none ever
/// was. The kernel keeps no record of the locks of a FUSE file system.
pub type HeldLocks = Option<Vec<(LockOwner, LockRange)>>;
