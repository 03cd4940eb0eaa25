// SPDX-License-Identifier: GPL-2.0
//! Open pseudo files (procfs, sysfs, cgroupfs). The agent classifies and reopens them; the module restores the
//! credentials with which they were opened.

use crate::define::wire_enum;
use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;

/// It has been read to its end, or all that is left is in [`KernelText`] records. A bit of [`KernelFile::flags`].
pub const KERNEL_FILE_AT_END: u32 = 1;
/// It is partly read, and the rest would belong to a different text on the destination: an obstacle. A bit of
/// [`KernelFile::flags`].
pub const KERNEL_FILE_HALF_READ: u32 = 2;

wire_enum! {
    /// What a pseudo file describes. Wire values are stable; 0 is invalid.
    pub enum Subject: u32 {
        /// The host; it is reopened by path.
        Host = 1,
        /// A live thread of the stream; [`KernelFile::number`] is its TID.
        Task = 2,
        /// A task that is outside the stream or has exited.
        Outside = 3,
        /// Something that has no path on another host, or has per-open state in the kernel.
        Other = 4,
    }
}

wire_struct! {
    /// Describes an open file of the kind [`crate::file::FileKind::Kernel`].
    #[doc(alias = "procfs")]
    #[doc(alias = "sysfs")]
    pub struct KernelFile, size = 24 {
        /// ID of its [`crate::file::File`].
        pub file: U32,
        /// For the module: its file descriptor in the process that is being restored. 0 otherwise.
        pub fd: U32,
        /// For the module: the thread whose unshared fd table has the descriptor. 0 otherwise.
        pub tid: U32,
        /// A [`Subject`].
        pub subject: U32,
        /// See [`Subject`]; 0 for all but tasks.
        pub number: U32,
        /// [`KERNEL_FILE_AT_END`], [`KERNEL_FILE_HALF_READ`].
        pub flags: U32,
    }
}
payload!(KernelFile, KernelFile);

/// Maximum total size of the [`KernelText`] records of a stream.
pub const MAX_KERNEL_TEXT: usize = 32 << 20;
/// Maximum size of one.
pub const KERNEL_TEXT_PIECE: usize = 32 << 10;

/// The first record of a file. A bit of [`KernelText::flags`].
pub const KERNEL_TEXT_FIRST: u32 = 1;
/// The rest of the text could not be produced, or is too long. A bit of [`KernelText::flags`].
pub const KERNEL_TEXT_INCOMPLETE: u32 = 2;

wire_struct! {
    /// Unread text of a `seq_file`. The tail is the bytes; the records of one file follow each other in order. A survey has one
    /// record without bytes for each such file that has been read from.
    #[doc(alias = "seq_file")]
    pub struct KernelText, size = 24 {
        /// ID of its [`crate::file::File`].
        pub file: U32,
        /// As [`KernelFile::fd`].
        pub fd: U32,
        /// As [`KernelFile::tid`].
        pub tid: U32,
        /// [`KERNEL_TEXT_FIRST`], [`KERNEL_TEXT_INCOMPLETE`].
        pub flags: U32,
        /// File position of the first unread byte of the file; the same in all of its records.
        pub position: U64,
    }
}
payload!(KernelText, KernelText, tail = true);

impl KernelText {
    /// Splits `text` into at least one record, each with its tail. `self` is the first.
    pub fn pieces(self, text: &[u8]) -> impl Iterator<Item = (Self, &[u8])> {
        let mut pieces = text.chunks(KERNEL_TEXT_PIECE);
        let first = (self, pieces.next().unwrap_or_default());
        let next = Self {
            flags: U32::new(0),
            ..self
        };
        core::iter::once(first).chain(pieces.map(move |piece| (next, piece)))
    }
}
