// SPDX-License-Identifier: GPL-2.0
//! The `ioctl`s of a shmem tracker, the file that [`crate::netlink::Command::TrackShmem`] returns.
//!
//! It tracks the writes of all processes to one shmem file, that of its first request. A request fails with `ESTALE`
//! for another file, and with `EBUSY` if the file has another tracker. Armed pages stay in memory until it is closed.

use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;
use zerocopy_derive::FromBytes;
use zerocopy_derive::Immutable;
use zerocopy_derive::IntoBytes;

/// Fills in a [`Scan`] with [`CLEAN`] and [`UNKNOWN`].
pub const CHECK: u32 = 0xe711;
/// Like [`CHECK`], and arms the pages that are not clean.
pub const ARM: u32 = 0xe712;

/// The page is dirty, swapped out, pinned, part of a large folio, or a hole.
pub const UNKNOWN: u8 = 0;
/// The page has not changed since an earlier request armed it.
pub const CLEAN: u8 = 1;
/// This request has armed the page.
pub const ARMED: u8 = 2;

/// Pages of one [`Scan`].
pub const WINDOW_PAGES: usize = 512;

/// The argument of both requests.
#[derive(FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Scan {
    /// The offset in the file, in units of [`WINDOW_PAGES`] pages.
    pub window: U64,
    /// The caller's file descriptor of the shmem file.
    pub file: U32,
    /// The answer for each page.
    pub pages: [u8; WINDOW_PAGES],
}
const _: () = assert!(size_of::<Scan>() == 524);
