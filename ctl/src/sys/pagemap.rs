// SPDX-License-Identifier: GPL-2.0
//! Which pages of a process are there (`PAGEMAP_SCAN`, since Linux 6.7).

use super::answer;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::ptr;

/// It can be noticed who writes to the page (`UFFD_FEATURE_WP_ASYNC`).
pub const WATCHED: u64 = 1 << 0;
/// Somebody has written to it since it was protected.
pub const WRITTEN: u64 = 1 << 1;
/// The page belongs to a file.
pub const FILE: u64 = 1 << 2;
/// The page is in memory.
pub const PRESENT: u64 = 1 << 3;
/// The page is in swap.
pub const SWAPPED: u64 = 1 << 4;
/// The page is the kernel's page of zeros.
pub const ZERO: u64 = 1 << 5;
/// The page is part of a huge page that is mapped as a whole.
pub const HUGE: u64 = 1 << 6;
/// Somebody has written to it since `/proc/PID/clear_refs` was told 4.
pub const SOFT_DIRTY: u64 = 1 << 7;

/// Nothing may touch the page (`MADV_GUARD_INSTALL`). The kernel takes it for swapped as well (fs/proc/task_mmu.c).
pub const GUARD: u64 = 1 << 8;

/// Which pages are asked for, by their categories.
#[derive(Debug, Clone, Copy)]
pub struct Wanted {
    /// They have one of these.
    pub any: u64,
    /// They have all of these.
    pub all: u64,
    /// They have none of these.
    pub none: u64,
    /// Protect them: who writes to them is noticed from then on.
    pub protects: bool,
}

/// Pages that are a process's own: there, in memory or swap, and neither the page of zeros nor a file's.
pub const OWN: Wanted = Wanted {
    any: PRESENT | SWAPPED,
    all: 0,
    none: ZERO | FILE | GUARD,
    protects: false,
};

/// `struct page_region` of the kernel.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Region {
    /// First address.
    pub start: u64,
    /// First address behind.
    pub end: u64,
    /// The categories that were asked for.
    pub categories: u64,
}

/// `struct pm_scan_arg` of the kernel.
#[repr(C)]
struct Arguments {
    size: u64,
    flags: u64,
    start: u64,
    end: u64,
    walk_end: u64,
    vec: u64,
    vec_len: u64,
    max_pages: u64,
    category_inverted: u64,
    category_mask: u64,
    category_anyof_mask: u64,
    return_mask: u64,
}

/// `_IOWR('f', 16, struct pm_scan_arg)`
const PAGEMAP_SCAN: libc::Ioctl =
    ((3 << 30) | (size_of::<Arguments>() << 16) | ((b'f' as usize) << 8) | 16) as libc::Ioctl;

/// Fills `regions` with the ranges in `part` whose pages are wanted. Returns how many there are, and the address to go on from.
pub fn scan(
    pagemap: BorrowedFd<'_>,
    part: Range<u64>,
    wanted: &Wanted,
    regions: &mut [Region],
) -> io::Result<(usize, u64)> {
    let mut arguments = Arguments {
        size: size_of::<Arguments>() as u64,
        // `PM_SCAN_WP_MATCHING`
        flags: wanted.protects.into(),
        start: part.start,
        end: part.end,
        walk_end: 0,
        vec: regions.as_mut_ptr() as u64,
        vec_len: regions.len() as u64,
        max_pages: 0,
        category_inverted: wanted.none,
        category_mask: wanted.none | wanted.all,
        category_anyof_mask: wanted.any,
        return_mask: wanted.any,
    };
    // SAFETY: the structure says its size and that of the vector, and both live as long as the call.
    let count = answer(
        unsafe {
            libc::ioctl(
                pagemap.as_raw_fd(),
                PAGEMAP_SCAN,
                ptr::from_mut(&mut arguments),
            )
        }
        .into(),
    )?;
    Ok((count as usize, arguments.walk_end))
}
