// SPDX-License-Identifier: GPL-2.0
//! Ghost files and other files whose data is migrated: memfds, deleted files, copied files, data queued in FIFOs.
//!
//! The agent describes and recreates them; the module only lists them. File data follows in the stream of
//! [`crate::pages`].

use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::I64;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;

/// A FIFO whose writers have closed it, so that its readers see a hangup. A bit of [`Contents::flags`].
pub const CONTENTS_HUNG_UP: u32 = 1;

/// A regular file that still has its name. It is copied if the destination lacks it or has an older version. A bit of
/// [`Contents::flags`].
pub const CONTENTS_OFFERED: u32 = 2;

/// With [`CONTENTS_OFFERED`]: it also replaces a newer file on the destination. A bit of [`Contents::flags`].
pub const CONTENTS_REPLACES: u32 = 4;

/// With [`CONTENTS_OFFERED`]: it replaces only a stale copy that these processes left there. A bit of
/// [`Contents::flags`].
pub const CONTENTS_YIELDS: u32 = 16;

/// With [`CONTENTS_OFFERED`]: it may have changed without an mtime update, because it is on tmpfs and mapped writable.
/// A bit of [`Contents::flags`].
pub const CONTENTS_UNTRACED: u32 = 8;

/// A deleted FIFO or directory: it is unlinked once it is open. A bit of [`Contents::flags`].
pub const CONTENTS_UNLINKED: u32 = 32;

wire_struct! {
    /// Metadata of a file that is recreated on the destination, in addition to its [`crate::file::File`].
    #[doc(alias = "ghost")]
    pub struct Contents, size = 40 {
        /// ID of the [`crate::file::File`]. Other open files with the same device and inode refer to the same file.
        pub file: U32,
        /// [`CONTENTS_HUNG_UP`], [`CONTENTS_OFFERED`], [`CONTENTS_REPLACES`], [`CONTENTS_UNTRACED`],
        /// [`CONTENTS_YIELDS`], [`CONTENTS_UNLINKED`].
        pub flags: U32,
        /// Its owner.
        pub uid: U32,
        /// Its group.
        pub gid: U32,
        /// `F_SEAL_*` of a memfd, otherwise 0.
        pub seals: U32,
        /// atime, nanoseconds.
        pub atime_nanoseconds: U32,
        /// atime, seconds.
        pub atime_seconds: I64,
        /// Bytes of data, excluding holes.
        pub bytes: U64,
    }
}
payload!(Contents, Contents);

wire_struct! {
    /// A chunk of the data queued in a FIFO. The tail is the data; the records of one FIFO are in order.
    pub struct FifoData, size = 8 {
        /// ID of the [`crate::file::File`] that its [`Contents`] names.
        pub file: U32,
        /// Zero.
        pub reserved: U32,
    }
}
payload!(FifoData, FifoData, tail = true, reserved = reserved);
