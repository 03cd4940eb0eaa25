// SPDX-License-Identifier: GPL-2.0
//! hugetlbfs files: shared anonymous memory, memfds, System V segments and deleted files backed by huge pages.

use crate::record::payload;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;
use zerocopy_derive::FromBytes;
use zerocopy_derive::Immutable;
use zerocopy_derive::IntoBytes;
use zerocopy_derive::KnownLayout;
use zerocopy_derive::Unaligned;

/// An open hugetlbfs file. The tail is an array of [`crate::pages::PageRange`]: the populated ranges, as file offsets.
/// The records of one open file are in ascending order of their ranges.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct HugeFile {
    /// ID of the [`crate::file::File`].
    pub file: U32,
    /// log2 of the page size.
    pub page_shift: u8,
    /// Zero.
    pub reserved: [u8; 3],
    /// Number of pages that are allocated or reserved.
    pub pages: U64,
}
const _: () = assert!(size_of::<HugeFile>() == 16);
payload!(HugeFile, HugeFile, tail = true, reserved = reserved);
