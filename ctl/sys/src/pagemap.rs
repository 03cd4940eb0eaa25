// SPDX-License-Identifier: GPL-2.0
//! Inspects the address space of a process with the ioctls of procfs: `PAGEMAP_SCAN` and `PROCMAP_QUERY`.

use crate::check_errno;
use crate::procfs;
use linux_raw_sys::general;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::ptr;
use std::sync::LazyLock;

/// The page belongs to a file.
pub(crate) const FILE: u64 = general::PAGE_IS_FILE as u64;
/// The page is in memory.
pub const PRESENT: u64 = general::PAGE_IS_PRESENT as u64;
/// The page is in swap.
pub const SWAPPED: u64 = general::PAGE_IS_SWAPPED as u64;
/// The page is the shared zero page.
pub const ZERO: u64 = general::PAGE_IS_PFNZERO as u64;
/// The page is part of a huge page that is mapped as a whole.
pub const HUGE: u64 = general::PAGE_IS_HUGE as u64;
/// The page was written since 4 was written to `/proc/PID/clear_refs`.
pub const SOFT_DIRTY: u64 = general::PAGE_IS_SOFT_DIRTY as u64;

/// The page is a guard page (`MADV_GUARD_INSTALL`). The kernel also reports it as swapped (fs/proc/task_mmu.c).
pub const GUARD: u64 = libc::PAGE_IS_GUARD as u64;

/// A filter on page categories.
#[derive(Debug, Clone, Copy)]
pub struct ScanFilter {
    /// Pages must have at least one of these.
    pub any: u64,
    /// Pages must have all of these.
    pub all: u64,
    /// Pages must have none of these.
    pub none: u64,
    /// Write-protect the matching pages, so that later writes are tracked.
    pub protects: bool,
}

/// A process's anonymous pages: present or swapped, and not the zero page, a file page or a guard page.
pub const OWN: ScanFilter = ScanFilter {
    any: PRESENT | SWAPPED,
    all: 0,
    none: ZERO | FILE | GUARD,
    protects: false,
};

/// Those of them that are mapped by a PMD.
pub const OWN_HUGE: ScanFilter = ScanFilter { all: HUGE, ..OWN };
/// The size of a transparent huge page.
pub const HUGE_PAGE: u64 = 2 << 20;

/// `struct page_region` of the kernel.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Region {
    /// Start address.
    pub start: u64,
    /// End address, exclusive.
    pub end: u64,
    /// The requested categories that the pages have.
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

/// Fills `regions` with the ranges in `part` that match `wanted`. Returns their number, and the address at which to
/// continue.
pub fn scan(
    pagemap: BorrowedFd<'_>,
    part: Range<u64>,
    wanted: &ScanFilter,
    regions: &mut [Region],
) -> io::Result<(usize, u64)> {
    scan_categories(pagemap, part, wanted, wanted.any, regions)
}

/// Like [`scan`], and reports which of `categories` each region has.
pub fn scan_categories(
    pagemap: BorrowedFd<'_>,
    part: Range<u64>,
    wanted: &ScanFilter,
    categories: u64,
    regions: &mut [Region],
) -> io::Result<(usize, u64)> {
    // A kernel without guard regions refuses their category.
    static HAS_GUARDS: LazyLock<bool> = LazyLock::new(crate::memory::has_guard_regions);
    let none = wanted.none & if *HAS_GUARDS { !0 } else { !GUARD };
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
        category_inverted: none,
        category_mask: none | wanted.all,
        category_anyof_mask: wanted.any,
        return_mask: categories,
    };
    // SAFETY: `arguments` holds its own size and the length of `regions`, and both outlive the call.
    let count = check_errno(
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

/// Returns whether the vDSO of a process begins at `address`.
pub fn is_vdso_at(pid: u32, address: u64) -> io::Result<bool> {
    const PROCMAP_QUERY: libc::Ioctl = libc::_IOWR::<general::procmap_query>(b'f' as u32, 17);
    const NAME: [u8; 7] = *b"[vdso]\0";
    let (maps, mut name) = (File::open(procfs::path::of(pid, "maps"))?, [0; NAME.len()]);
    let mut query = general::procmap_query {
        size: size_of::<general::procmap_query>() as u64,
        query_addr: address,
        vma_name_size: name.len() as u32,
        vma_name_addr: name.as_mut_ptr() as u64,
        // SAFETY: It has only integers.
        ..unsafe { std::mem::zeroed() }
    };
    // SAFETY: `query` holds its own size and the length of `name`, and both outlive the call.
    let result = unsafe { libc::ioctl(maps.as_raw_fd(), PROCMAP_QUERY, ptr::from_mut(&mut query)) };
    match check_errno(result.into()).map_err(|error| (error.raw_os_error(), error)) {
        Ok(_) => Ok(query.vma_start == address && name == NAME),
        // Nothing is there, or something with a longer name.
        Err((Some(libc::ENOENT | libc::ENAMETOOLONG), _)) => Ok(false),
        Err((_, error)) => Err(error),
    }
}
