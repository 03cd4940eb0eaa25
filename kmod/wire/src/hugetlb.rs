// SPDX-License-Identifier: GPL-2.0
//! hugetlbfs files: shared anonymous memory, memfds, System V segments and deleted files backed by huge pages.

use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;

wire_struct! {
    /// An open hugetlbfs file. The tail is an array of [`crate::pages::PageRange`]: the populated ranges, as file offsets.
    /// The records of one open file are in ascending order of their ranges.
    pub struct HugeFile, size = 16 {
        /// ID of the [`crate::file::File`].
        pub file: U32,
        /// log2 of the page size.
        pub page_shift: u8,
        /// Zero.
        pub reserved: [u8; 3],
        /// Number of pages that are allocated or reserved.
        pub pages: U64,
    }
}
payload!(HugeFile, HugeFile, tail = true, reserved = reserved);
