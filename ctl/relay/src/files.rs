// SPDX-License-Identifier: GPL-2.0
//! Messages between an agent and the server or FUSE client of homefs, which are in the crate `pmig-homefs`.

use crate::spec::Origin;
use serde::Deserialize;
use serde::Serialize;
use std::path::PathBuf;

/// The most data of deleted files and of /tmp that a server carries through a reboot. It passes through memory.
pub const MAX_VOLATILE_BYTES: u64 = 256 << 20;
/// The directories whose files it carries through that reboot.
pub const VOLATILE: [&str; 2] = ["/tmp", "/dev/shm"];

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

/// The credentials that the tasks of a job have, or can take without a setuid program.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRights {
    /// The IDs that need no capability.
    pub users: Vec<FileUser>,
    /// Bit n is capability n.
    pub capabilities: u64,
}

/// The first message for one end of homefs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum FilesSetup {
    /// It comes with the directories, and then a socket. The server ends with that socket, unless it has got
    /// [`crate::mailbox::Order::Keep`].
    Server(FileUser),
    /// It comes with this host's own directories, and then `/dev/fuse`.
    Client(ClientSetup),
    /// It comes with this host's root directory, and then `/dev/fuse` for the fill-in and for the view.
    View(ClientSetup, ViewSetup),
    /// Like [`Self::Server`], with the root directory. It also connects, listens and sends signals for the processes.
    ViewServer(FileUser),
    /// It comes with the root directory.
    Resumed(Suspended),
    /// It comes with a socket for its signals.
    StandIn(StandIn),
}

/// A migrated process, as its home node goes on showing it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandIn {
    /// The PID that it knows itself by.
    pub pid: u32,
    /// The PID that the home node knows it by.
    pub host_pid: u32,
    /// Its `comm`.
    pub name: Vec<u8>,
    /// As in `/proc/PID/cmdline`.
    pub arguments: Vec<u8>,
    /// Its process group, if a stand-in leads that.
    pub group: Option<u32>,
    /// The real, the effective and the saved UID.
    pub uids: [u32; 3],
    /// The GID.
    pub gid: u32,
}

/// The server of a view while its host reboots.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Suspended {
    /// Whose rights it has.
    pub user: FileUser,
    /// All else.
    pub state: Vec<u8>,
}

/// What a client needs to know if it serves the home node's root directory.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ViewSetup {
    /// What the processes see of this host. None is below another.
    pub mount_points: Vec<MountPoint>,
    /// Whether the source may only act for the user.
    pub is_confined: bool,
    /// That of the FUSE file system.
    pub device: u64,
}

/// A path of this host in a view.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MountPoint {
    /// It is absolute.
    pub path: PathBuf,
    /// Otherwise it is a file or a symlink.
    pub is_directory: bool,
}

/// An entry on the path to a file that the processes have open, and that their user could not open.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The device and the inode number of its directory.
    pub directory: (u64, u64),
    /// Its name there.
    pub name: Vec<u8>,
    /// The access mode in which it is open.
    pub access: Option<i32>,
    /// Whether the processes have only what is below it.
    pub is_passage: bool,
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
