// SPDX-License-Identifier: GPL-2.0
//! Files that the kernel makes up as they are read (procfs, sysfs, cgroupfs). The agent finds out what they show and opens them
//! again; the module gives them the privileges with which they were opened.

use crate::record::payload;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;
use zerocopy_derive::FromBytes;
use zerocopy_derive::Immutable;
use zerocopy_derive::IntoBytes;
use zerocopy_derive::KnownLayout;
use zerocopy_derive::Unaligned;

/// It has been read to its end, or all that is left is in [`KernelText`] records. A bit of [`KernelFile::flags`].
pub const KERNEL_FILE_AT_END: u32 = 1;
/// It has been read in part: the rest would be of another text elsewhere. A bit of [`KernelFile::flags`]; stands against moving
/// it.
pub const KERNEL_FILE_HALF_READ: u32 = 2;

/// Of what a file of the kernel tells. The number on the wire never changes its meaning; 0 is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u32)]
pub enum Subject {
    /// The host; it is opened by its path.
    Host = 1,
    /// A thread of the stream that is alive; [`KernelFile::number`] is its TID.
    Task = 2,
    /// A task that is not moved along or has ended.
    Outside = 3,
    /// Something that no path leads to elsewhere, or that its kernel keeps for who has it open.
    Other = 4,
}

impl Subject {
    /// The subject with this number on the wire.
    pub fn from_wire(number: u32) -> Option<Self> {
        [Self::Host, Self::Task, Self::Outside, Self::Other]
            .into_iter()
            .find(|subject| *subject as u32 == number)
    }
}

/// What an open file of the kind [`crate::file::FileKind::Kernel`] is.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct KernelFile {
    /// Identity of its [`crate::file::File`].
    pub file: U32,
    /// For the module: a descriptor of it in the process that the records are given to. 0 otherwise.
    pub fd: U32,
    /// For the module: the thread that has this descriptor, if its process has not. 0 otherwise.
    pub tid: U32,
    /// A [`Subject`].
    pub subject: U32,
    /// See [`Subject`]; 0 for all but tasks.
    pub number: U32,
    /// [`KERNEL_FILE_AT_END`], [`KERNEL_FILE_HALF_READ`].
    pub flags: U32,
}
const _: () = assert!(size_of::<KernelFile>() == 24);
payload!(KernelFile, KernelFile);

/// The most bytes of all [`KernelText`] records of a stream.
pub const MAX_KERNEL_TEXT: usize = 32 << 20;
/// The most bytes of one.
pub const KERNEL_TEXT_PIECE: usize = 32 << 10;

/// The first record of a file. A bit of [`KernelText::flags`].
pub const KERNEL_TEXT_FIRST: u32 = 1;
/// The rest of the text could not be produced, or is too long. A bit of [`KernelText::flags`].
pub const KERNEL_TEXT_INCOMPLETE: u32 = 2;

/// Unread text of a `seq_file`. The tail is the bytes; the records of one file follow each other in order. A survey has one
/// record without bytes for each such file that has been read from.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct KernelText {
    /// Identity of its [`crate::file::File`].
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
const _: () = assert!(size_of::<KernelText>() == 24);
payload!(KernelText, KernelText, tail = true);

impl KernelText {
    /// The records that carry `text`, each with its tail: at least one. `self` is the first.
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
