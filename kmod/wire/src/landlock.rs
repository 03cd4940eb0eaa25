// SPDX-License-Identifier: GPL-2.0
//! Landlock domains, their rules, and the threads and open files that have them. Access rights and scopes are the bits of
//! include/uapi/linux/landlock.h.
//!
//! Only [`LandlockThread`] is critical. A peer that does not know Landlock thus refuses a confined thread, but still takes an
//! unconfined process that has inherited a file from a confined one.

use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::U16;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;

/// Maximum number of domains in one tree.
pub const MAX_DOMAINS: usize = 4096;
/// Maximum number of rules in all domains of one tree.
pub const MAX_RULES: usize = 1 << 18;
/// Maximum nesting depth of domains (`LANDLOCK_MAX_NUM_LAYERS`).
pub const MAX_LAYERS: usize = 16;

/// Bits of [`LandlockDomain::flags`].
pub mod domain {
    /// Denials are logged until the thread that created the domain calls `execve`.
    pub const LOG_SAME_EXEC: u32 = 1;
    /// Denials are logged after `execve`.
    pub const LOG_NEW_EXEC: u32 = 1 << 1;
    /// All of them.
    pub const ALL: u32 = (1 << 2) - 1;
}

/// Bits of [`LandlockRule::flags`].
pub mod rule {
    /// The rule is for a port, not for an inode.
    pub const PORT: u32 = 1;
    /// `LANDLOCK_ADD_RULE_QUIET`
    pub const QUIET: u32 = 1 << 1;
    /// The inode has no link left.
    pub const UNLINKED: u32 = 1 << 2;
    /// The path is the one that the processes see. The module only knows the path within the file system.
    pub const LOCATED: u32 = 1 << 3;
    /// The agent has found no path to the inode: an obstacle.
    pub const UNREACHABLE: u32 = 1 << 4;
    /// All of them.
    pub const ALL: u32 = (1 << 5) - 1;
}

/// Bits of [`LandlockFile::flags`].
pub mod file {
    /// `ftruncate` is denied.
    pub const NO_TRUNCATE: u16 = 1;
    /// `ioctl` on the device is denied.
    pub const NO_IOCTL: u16 = 1 << 1;
    /// A domain limits which processes get `SIGIO` from the file: an obstacle.
    pub const SCOPED_OWNER: u16 = 1 << 2;
    /// All of them.
    pub const ALL: u16 = (1 << 3) - 1;
}

/// `LANDLOCK_RESTRICT_SELF_LOG_SUBDOMAINS_OFF` is in effect. A bit of [`Subject::flags`].
pub const LOG_SUBDOMAINS_OFF: u16 = 1;

wire_struct! {
    /// Access rights and scopes.
    pub struct Access, size = 24 {
        /// `LANDLOCK_ACCESS_FS_*`
        pub fs: U64,
        /// `LANDLOCK_ACCESS_NET_*`
        pub net: U64,
        /// `LANDLOCK_SCOPE_*`
        pub scope: U64,
    }
}

wire_struct! {
    /// Landlock's part of a task's credentials.
    pub struct Subject, size = 12 {
        /// The [`LandlockDomain::id`]; 0 for none.
        pub domain: U32,
        /// For the module: a file descriptor of the agent that was opened in this domain. 0 otherwise.
        pub domain_fd: U32,
        /// A bit for each layer that was added since the last `execve`, the outermost first.
        pub same_exec: U16,
        /// [`LOG_SUBDOMAINS_OFF`]
        pub flags: U16,
    }
}

wire_struct! {
    /// A domain: the layer that one `landlock_restrict_self` has added to its parent.
    pub struct LandlockDomain, size = 60 {
        /// 1 for the first in the stream, 2 for the second …
        pub id: U32,
        /// The earlier domain that it is nested in; 0 for none.
        pub parent: U32,
        /// The handled accesses: denied unless a rule allows them.
        pub handled: Access,
        /// The denials that quiet rules keep out of the audit log.
        pub quiet: Access,
        /// Bits of [`domain`].
        pub flags: U32,
    }
}
payload!(LandlockDomain, LandlockDomain, critical = false);

wire_struct! {
    /// A rule of one layer. For an inode, the tail is a file handle and then a path.
    pub struct LandlockRule, size = 48 {
        /// The [`LandlockDomain::id`].
        pub domain: U32,
        /// Bits of [`rule`].
        pub flags: U32,
        /// The allowed accesses.
        pub access: U64,
        /// The port, or the inode number on the source.
        pub object: U64,
        /// The device of the inode's superblock on the source, as `makedev(3)`.
        pub device: U64,
        /// The `S_IFMT` bits of the inode.
        pub mode: U32,
        /// A [`crate::file::File`] of the same inode, which stands for the path; 0 for none.
        pub file: U32,
        /// Type of the file handle.
        pub handle_type: U32,
        /// Length of the file handle; 0 for none.
        pub handle_length: U32,
    }
}
payload!(LandlockRule, LandlockRule, tail = true, critical = false);

wire_struct! {
    /// The domain of a thread or of a zombie.
    pub struct LandlockThread, size = 20 {
        /// Its TID.
        pub tid: U32,
        /// For the module: its TID on this host if it has exited. 0 otherwise.
        pub exited: U32,
        /// Its domain.
        pub subject: Subject,
    }
}
payload!(LandlockThread, LandlockThread);

wire_struct! {
    /// The access rights that Landlock cached when a file was opened, and the opener's domain.
    pub struct LandlockFile, size = 26 {
        /// ID of its [`crate::file::File`].
        pub file: U32,
        /// For the module: a file descriptor of it in the agent. 0 otherwise.
        pub fd: U32,
        /// The domain in its credentials, which scope checks use for a unix socket.
        pub subject: Subject,
        /// Bits of [`file`](mod@file).
        pub flags: U16,
        /// Bits of [`file`](mod@file) whose denials are not logged.
        pub quiet: U16,
        /// The layer that denies `ftruncate`; the outermost is 0.
        pub truncate_layer: u8,
        /// The layer that denies `ioctl`.
        pub ioctl_layer: u8,
    }
}
payload!(LandlockFile, LandlockFile, critical = false);
