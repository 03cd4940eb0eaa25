// SPDX-License-Identifier: GPL-2.0
//! The data connection: file data from agent to agent, then memory pages from module to module.
//!
//! File data is a sequence of [`ContentHeader`]s, each followed by its bytes; a hole has none. A header with `file` 0
//! ends it. If files are copied, a connection that carries only file data precedes the freeze.
//!
//! One page stream for each process follows, in the order in which both sides create the processes. A stream is a
//! sequence of frames: a [`PageHeader`], then `pages` whole pages. A header with `pages` 0 ends the stream.
//!
//! Pre-copy uses an earlier connection with a single stream. There, a header with `pages` 0 and an address selects the
//! process of the following pages by its PID on the source. Later pages supersede earlier ones. After a header with
//! [`PACKED_MAGIC`] the stream is compressed.
//!
//! Before the first page, the destination reports on the same connection which pages it has cached from an earlier stay
//! of the processes. That is a stream of the same form with a digest (BLAKE3, [`DIGEST`] bytes) in place of each page,
//! and with processes and addresses in ascending order. Unchanged pages are not sent.
//!
//! Post-copy uses two more connections, on which the destination sends [`PageRequest`]s.

pub mod shmem;
pub mod tracker;

use crate::define::wire_struct;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;

/// The first field of a [`ContentHeader`].
pub const CONTENT_MAGIC: u32 = 0x676d_4347;

/// The same for a hole: no data follows, and the destination discards its data in that range.
pub const HOLE_MAGIC: u32 = 0x676d_4348;

wire_struct! {
    /// The header of a chunk of file data.
    pub struct ContentHeader, size = 24 {
        /// [`CONTENT_MAGIC`] or [`HOLE_MAGIC`].
        pub magic: U32,
        /// ID of the [`crate::file::File`]; 0 ends the file data.
        pub file: U32,
        /// File offset, bytes.
        pub offset: U64,
        /// Bytes that follow.
        pub length: U64,
    }
}

/// The first field of a [`PageHeader`], so that a stream that is out of sync is noticed at once.
pub const PAGE_MAGIC: u32 = 0x676d_5047;

/// The same for an empty header after which a pre-copy stream is compressed (zstd).
pub const PACKED_MAGIC: u32 = 0x676d_505a;

/// Maximum pages in one frame.
pub const MAX_PAGES: u32 = 256;

/// Length of the digest of a page.
pub const DIGEST: usize = 32;

wire_struct! {
    /// The header of a frame of pages.
    pub struct PageHeader, size = 16 {
        /// [`PAGE_MAGIC`].
        pub magic: U32,
        /// Number of pages that follow, at most [`MAX_PAGES`]; 0 ends the stream.
        pub pages: U32,
        /// Address of the first page in the process.
        pub address: U64,
    }
}

impl PageHeader {
    /// Returns the header for `pages` pages at `address`. Without pages it ends a stream or selects a process.
    pub fn new(address: u64, pages: u32) -> Self {
        Self {
            magic: U32::new(PAGE_MAGIC),
            pages: U32::new(pages),
            address: U64::new(address),
        }
    }
}

/// The first field of a request for pages.
pub const REQUEST_MAGIC: u32 = 0x676d_5251;
/// The same for a page fault that blocks a thread. Such requests have their own connection.
pub const URGENT_MAGIC: u32 = 0x676d_5551;

wire_struct! {
    /// A post-copy request for at most [`MAX_PAGES`] pages. The source answers with a page stream.
    pub struct PageRequest, size = 24 {
        /// [`REQUEST_MAGIC`] or [`URGENT_MAGIC`].
        pub magic: U32,
        /// PID of the frozen process on the source.
        pub pid: U32,
        /// Address of the first page on the source.
        pub start: U64,
        /// End address, exclusive.
        pub end: U64,
    }
}

wire_struct! {
    /// A range of pages to send, an element of the netlink attribute `ranges`.
    pub struct PageRange, size = 16 {
        /// Address of the first page.
        pub start: U64,
        /// End address, exclusive.
        pub end: U64,
    }
}
