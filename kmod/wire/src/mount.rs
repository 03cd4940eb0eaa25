// SPDX-License-Identifier: GPL-2.0
//! Mounts that processes see and their host does not. The agents describe and make them.
//!
//! The description is what differs from the mounts of the host: those are there on every host, each its own. It begins with
//! the root, whatever that is like, and each mount comes behind the one that it is mounted in.

use crate::record::payload;
use zerocopy::little_endian::I64;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;
use zerocopy_derive::FromBytes;
use zerocopy_derive::Immutable;
use zerocopy_derive::IntoBytes;
use zerocopy_derive::KnownLayout;
use zerocopy_derive::Unaligned;

/// What is mounted. The number on the wire never changes its meaning; 0 is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u32)]
pub enum MountSource {
    /// What the host has mounted there as well, with other properties.
    Host = 1,
    /// A file or directory of the host; the tail ends with its path.
    Bind = 2,
    /// A tmpfs with [`MountNode`]s and files; the tail ends with its options.
    Memory = 3,
    /// A procfs; the tail ends with its options.
    Proc = 4,
    /// Nothing: the host has something mounted there.
    Nothing = 5,
    /// What cannot be made again; the tail ends with what it is.
    Other = 6,
    /// A part of what is mounted for the processes before; the tail ends with its path.
    Own = 7,
    /// The message queues of the processes' own IPC namespace.
    Queues = 8,
    /// A sysfs, which shows the network that the processes are in.
    Sys = 9,
    /// The directory of the cgroup that the processes are in.
    Groups = 10,
    /// A devpts of their own; the tail ends with its options.
    Terminals = 11,
    /// A procfs that shows a PID namespace below that of the first process; the tail ends with the PID of the first process there, then a
    /// comma and its options.
    Processes = 12,
    /// An overlayfs. What differs from its lower layers is in [`MountNode`]s and files; the tail ends with the paths of these layers on the
    /// host, the highest first, with colons between them.
    Overlay = 13,
}

impl MountSource {
    /// Whether only the processes have what is written there: it travels with them.
    pub fn has_own_files(self) -> bool {
        matches!(self, Self::Memory | Self::Overlay)
    }

    /// The source with this number on the wire.
    pub fn from_wire(number: u32) -> Option<Self> {
        [
            Self::Host,
            Self::Bind,
            Self::Memory,
            Self::Proc,
            Self::Nothing,
            Self::Other,
            Self::Own,
            Self::Queues,
            Self::Sys,
            Self::Groups,
            Self::Terminals,
            Self::Processes,
            Self::Overlay,
        ]
        .into_iter()
        .find(|source| *source as u32 == number)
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
    /// What is mounted in it is mounted in its peers as well.
    pub const SHARED: u32 = 1 << 8;
    /// What is mounted in it on the host is mounted there as well.
    pub const FOLLOWS: u32 = 1 << 9;
    /// All of them.
    pub const ALL: u32 = (1 << 10) - 1;
}

/// A mount. The tail is the path where it is, then what [`MountSource`] says.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct Mount {
    /// A [`MountSource`].
    pub source: U32,
    /// Bits of [`property`].
    pub flags: U32,
    /// Bytes of the path.
    pub path: U32,
}
const _: () = assert!(size_of::<Mount>() == 12);
payload!(Mount, Mount, tail = true);

/// What a lower layer, or the image of a container, has there is gone, and nothing is made. [`MountNode::flags`]
pub const NODE_GONE: u32 = 1;

/// Something in a [`MountSource::Memory`] that is no regular file with a content: a directory, a link, a device, or an empty
/// file to mount something on. Each comes behind its directory. The tail is its path, then where a link leads.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct MountNode {
    /// Type and permissions as in `st_mode`.
    pub mode: U32,
    /// Owner.
    pub uid: U32,
    /// Group.
    pub gid: U32,
    /// Bytes of the path.
    pub path: U32,
    /// `st_rdev`
    pub special: U64,
    /// When it was changed last.
    pub mtime_seconds: I64,
    /// Nanoseconds of that.
    pub mtime_nanoseconds: U32,
    /// [`NODE_GONE`] or 0.
    pub flags: U32,
}
const _: () = assert!(size_of::<MountNode>() == 40);
payload!(MountNode, MountNode, tail = true);

/// What some processes see otherwise than the first one. Mounts, nodes and names of a host that follow belong to it; they say what differs
/// from what the first process sees, as that does from what its host sees. It comes behind those of the first process.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct Space {
    /// [`crate::process::Namespaces::mnt`] of the processes.
    pub mnt: U32,
    /// [`crate::process::Namespaces::uts`] of theirs.
    pub uts: U32,
}
const _: () = assert!(size_of::<Space>() == 8);
payload!(Space, Space);

/// An open file or a directory has another path for the processes of the last [`Space`] than for the first one. The tail is that path.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct SpacePath {
    /// Identity of the [`crate::file::File`].
    pub file: U32,
}
const _: () = assert!(size_of::<SpacePath>() == 4);
payload!(SpacePath, SpacePath, tail = true);
