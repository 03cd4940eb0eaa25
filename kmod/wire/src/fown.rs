// SPDX-License-Identifier: GPL-2.0
//! Signal-driven I/O (`F_SETOWN`, `F_SETSIG`). The agent reads and sets owners; the module only flags the open files
//! that have one.

use crate::define::wire_enum;
use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::U32;

/// The open file has several fd numbers, and it is unknown which one set `O_ASYNC`; signals report that one in `si_fd`.
/// A bit of [`FileOwner::flags`].
pub const OWNER_SEVERAL: u32 = 1;

wire_enum! {
    /// The kind of a file's owner. Wire values are stable; 0 is invalid.
    pub enum Owner: u32 {
        /// No owner, or one that has exited.
        Nobody = 1,
        /// A thread of the stream.
        Thread = 2,
        /// A process of the stream.
        Process = 3,
        /// A process group, whose leader is in the stream.
        Group = 4,
        /// An owner outside the stream.
        Outside = 5,
    }
}

wire_struct! {
    /// The owner of an open file, and its signal.
    #[doc(alias = "F_SETOWN")]
    pub struct FileOwner, size = 28 {
        /// ID of its [`crate::file::File`].
        pub file: U32,
        /// [`OWNER_SEVERAL`].
        pub flags: U32,
        /// An [`Owner`].
        pub owner: U32,
        /// TID, PID or PGID; 0 for no owner or one outside the stream.
        pub number: U32,
        /// The signal; 0 is plain `SIGIO` without `siginfo`.
        pub signal: U32,
        /// Real UID of the task that set the owner, for the signal permission check.
        pub uid: U32,
        /// Its effective UID.
        pub euid: U32,
    }
}
payload!(FileOwner, FileOwner);
