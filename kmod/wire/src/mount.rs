// SPDX-License-Identifier: GPL-2.0
//! Mount namespaces. The agents capture and recreate them.
//!
//! A namespace is described by its differences from the host's mounts, because each host has its own version of those.
//! The root always comes first, and each mount follows its parent.

use crate::define::wire_enum;
use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::I64;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;

wire_enum! {
    /// The source of a mount. Wire values are stable; 0 is invalid.
    pub enum MountSource: u32 {
        /// The host's mount at the same path, with other flags.
        Host = 1,
        /// A bind mount of a host file or directory; the tail ends with its path.
        Bind = 2,
        /// A tmpfs with [`MountNode`]s and files; the tail ends with its options.
        Memory = 3,
        /// A procfs; the tail ends with its options.
        Proc = 4,
        /// No mount, although the host has one there.
        Nothing = 5,
        /// A mount that cannot be recreated; the tail ends with a description.
        Other = 6,
        /// A bind mount from an earlier mount of this namespace; the tail ends with its path.
        Own = 7,
        /// The mqueue file system of the tree's IPC namespace.
        Queues = 8,
        /// A sysfs for the tree's network namespace.
        Sys = 9,
        /// The directory of the tree's cgroup.
        Groups = 10,
        /// A private devpts instance; the tail ends with its options.
        Terminals = 11,
        /// A procfs of a nested PID namespace; the tail ends with the PID of that namespace's init, a comma, and the
        /// options.
        Processes = 12,
        /// An overlayfs. Its upper layer is in [`MountNode`]s and files; the tail ends with the host paths of the lower
        /// layers, topmost first, separated by colons.
        Overlay = 13,
    }
}

impl MountSource {
    /// Returns whether files written there are private to the processes, and so migrate with them.
    pub fn has_own_files(self) -> bool {
        matches!(self, Self::Memory | Self::Overlay)
    }
}

/// Bits of [`Mount::flags`].
pub mod property {
    /// `ro`
    pub const READ_ONLY: u32 = 1;
    /// `nosuid`
    pub const NO_SUID: u32 = 1 << 1;
    /// `nodev`
    pub const NO_DEVICES: u32 = 1 << 2;
    /// `noexec`
    pub const NO_EXECUTION: u32 = 1 << 3;
    /// `noatime`
    pub const NO_ACCESS_TIMES: u32 = 1 << 4;
    /// `relatime`
    pub const RELATIVE_ACCESS_TIMES: u32 = 1 << 5;
    /// `nodiratime`
    pub const NO_DIRECTORY_TIMES: u32 = 1 << 6;
    /// `nosymfollow`
    pub const NO_LINKS: u32 = 1 << 7;
    /// Shared propagation: mount events propagate to its peers.
    pub const SHARED: u32 = 1 << 8;
    /// Slave propagation: it receives mount events from the host.
    pub const FOLLOWS: u32 = 1 << 9;
    /// A bind mount that shows the files of nobody as those of the service's user.
    pub const ID_MAPPED: u32 = 1 << 10;
    /// A container's bind mount whose files are in its checkpoint. It is a [`Memory`](super::MountSource::Memory) mount, whose
    /// source is the host's directory.
    pub const SAVED_BIND: u32 = 1 << 11;
    /// All of them.
    pub const ALL: u32 = (1 << 12) - 1;
}

wire_struct! {
    /// A mount. The tail is its mount point, then what [`MountSource`] specifies.
    pub struct Mount, size = 12 {
        /// A [`MountSource`].
        pub source: U32,
        /// Bits of [`property`].
        pub flags: U32,
        /// Length of the path.
        pub path: U32,
    }
}
payload!(Mount, Mount, tail = true);

/// A whiteout: the entry of a lower layer or container image is deleted, and nothing is created. [`MountNode::flags`]
pub const NODE_GONE: u32 = 1;

wire_struct! {
    /// An entry of a [`MountSource::Memory`] that has no data: a directory, a symlink, a device, or an empty file that
    /// serves as a mount point. Each follows its directory. The tail is its path, then a symlink's target.
    pub struct MountNode, size = 40 {
        /// Type and permissions as in `st_mode`.
        pub mode: U32,
        /// Owner.
        pub uid: U32,
        /// Group.
        pub gid: U32,
        /// Length of the path.
        pub path: U32,
        /// `st_rdev`
        pub special: U64,
        /// mtime, seconds.
        pub mtime_seconds: I64,
        /// mtime, nanoseconds.
        pub mtime_nanoseconds: U32,
        /// [`NODE_GONE`] or 0.
        pub flags: U32,
    }
}
payload!(MountNode, MountNode, tail = true);

wire_struct! {
    /// A mount and UTS namespace pair that differs from the root process's. The mounts, nodes and host names that follow
    /// belong to it, and are relative to the root process's view, as that is relative to the host's. It follows the root
    /// process's records.
    #[doc(alias = "mnt_namespace")]
    pub struct Space, size = 8 {
        /// [`crate::process::Namespaces::mnt`] of the processes.
        pub mnt: U32,
        /// [`crate::process::Namespaces::uts`] of the processes.
        pub uts: U32,
    }
}
payload!(Space, Space);

wire_struct! {
    /// The path of an open file or directory in the last [`Space`], if it differs from the root process's view. The tail is
    /// that path.
    pub struct SpacePath, size = 4 {
        /// ID of the [`crate::file::File`].
        pub file: U32,
    }
}
payload!(SpacePath, SpacePath, tail = true);

wire_struct! {
    /// An extended attribute of a [`MountNode`]. The tail is the node's path, the name, and the value.
    pub struct NodeXattr, size = 8 {
        /// Length of the path.
        pub path: U32,
        /// Length of the name.
        pub name: U32,
    }
}
payload!(NodeXattr, NodeXattr, tail = true);

wire_struct! {
    /// What a container must find in a bind mount on the destination. Only a survey has it. The tail is the mount point.
    pub struct BindDigest, size = 64 {
        /// The digest of its files; zero if it only must not be empty.
        pub contents: [u8; 32],
        /// The digest of their inode numbers and ctimes, by which the source notices a change.
        pub inodes: [u8; 32],
    }
}
payload!(BindDigest, BindDigest, tail = true, critical = false);

wire_struct! {
    /// What tells a network file system from another at its mount point. The tail is JSON.
    pub struct MountWitnesses, size = 4 {
        /// Counts these records from 0.
        pub index: U32,
    }
}
payload!(
    MountWitnesses,
    MountWitnesses,
    tail = true,
    critical = false
);
