// SPDX-License-Identifier: GPL-2.0
//! How contents travel, on a connection of their own: those of files from agent to agent, then those of memory from module
//! to module.
//!
//! Contents of files are a sequence of a [`ContentHeader`] and its bytes each; a hole has no bytes. A header with `file` 0 ends
//! them. A connection of the same kind that carries nothing else comes before the freeze if files are copied.
//!
//! Then comes a stream for each process, in the order in which both sides make them. A stream is a sequence of frames: a
//! [`PageHeader`], then `pages` whole pages. A header with `pages` 0 ends the stream.
//!
//! Pages that are sent while the processes run have a connection before that, with a single stream. In it, a header with `pages` 0 and
//! an address says of which process the following pages are, by its PID on the source. What comes later counts. From a header with
//! [`PACKED_MAGIC`] on the stream is compressed.
//!
//! Before the first of them the destination says, on the same connection, what it has from an earlier visit of the processes: a stream
//! of the same form, with a digest (BLAKE3, [`DIGEST`] bytes) in place of each page, processes and addresses in ascending order. Pages that
//! are still the same are not sent.
//!
//! For pages that a process gets when it runs on the destination there are two more connections, on which that asks ([`PageRequest`]).

pub mod tracker;

use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;
use zerocopy_derive::FromBytes;
use zerocopy_derive::Immutable;
use zerocopy_derive::IntoBytes;
use zerocopy_derive::KnownLayout;
use zerocopy_derive::Unaligned;

/// The first field of each header of contents.
pub const CONTENT_MAGIC: u32 = 0x676d_4347;

/// The same of a piece that is a hole: nothing follows, and what the destination has there goes.
pub const HOLE_MAGIC: u32 = 0x676d_4348;

/// What stands before a piece of the contents of a file.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct ContentHeader {
    /// [`CONTENT_MAGIC`] or [`HOLE_MAGIC`].
    pub magic: U32,
    /// Identity of the [`crate::file::File`]; 0 ends the contents.
    pub file: U32,
    /// Where the piece belongs, bytes.
    pub offset: U64,
    /// Bytes that follow.
    pub length: U64,
}
const _: () = assert!(size_of::<ContentHeader>() == 24);

/// The first field of each page header: a stream that lost its place is noticed at once.
pub const PAGE_MAGIC: u32 = 0x676d_5047;

/// The same of a header without pages that says: what follows, on a connection for pages of processes that run, is compressed (zstd).
pub const PACKED_MAGIC: u32 = 0x676d_505a;

/// The most pages in one frame.
pub const MAX_PAGES: u32 = 256;

/// Bytes of the digest of a page.
pub const DIGEST: usize = 32;

/// What stands before the pages of a frame.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct PageHeader {
    /// [`PAGE_MAGIC`].
    pub magic: U32,
    /// Number of pages that follow, at most [`MAX_PAGES`]; 0 ends the stream.
    pub pages: U32,
    /// Address of the first page in the process.
    pub address: U64,
}
const _: () = assert!(size_of::<PageHeader>() == 16);

impl PageHeader {
    /// That of so many pages from an address on. Without pages it ends a stream, or says whose pages follow.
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
/// The same of one that a thread waits for. Such have a connection of their own.
pub const URGENT_MAGIC: u32 = 0x676d_5551;

/// Asks the source for pages of a process that runs on the destination already, at most [`MAX_PAGES`]. The answer is a stream.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct PageRequest {
    /// [`REQUEST_MAGIC`] or [`URGENT_MAGIC`].
    pub magic: U32,
    /// PID of the frozen process on the source.
    pub pid: U32,
    /// Address of the first page there.
    pub start: U64,
    /// Address behind the last page.
    pub end: U64,
}
const _: () = assert!(size_of::<PageRequest>() == 24);

/// A range of pages to send, an element of the netlink attribute `ranges`.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct PageRange {
    /// Address of the first page.
    pub start: U64,
    /// Address behind the last page.
    pub end: U64,
}
const _: () = assert!(size_of::<PageRange>() == 16);
