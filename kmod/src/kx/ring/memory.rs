// SPDX-License-Identifier: GPL-2.0

//! The memory regions of a ring (io_uring/memmap.c): their contents, and where a process maps those that it has provided.

use super::context::retry;
use super::context::RingGuard;
use super::RingRef;
use crate::kx::base::mm::MmapReadGuard;
use crate::kx::base::mm::VmaRef;
use crate::kx::compat::ring as compat;
use crate::kx::compat::ring::MappedRegion;
use crate::kx::live::read_once;
use crate::kx::mm::Mm;
use crate::kx::prelude::*;
use crate::kx::task::Task;
use crate::sys;
use core::iter::successors;
use core::marker::PhantomData;
use core::ops::Range;
use core::ptr;
use core::slice;
use kernel::bindings;
use kernel::page::PAGE_SHIFT;
use kernel::page::PAGE_SIZE;
use pmig_wire::io_uring::REGION_QUEUES;
use pmig_wire::io_uring::REGION_SUBMISSIONS;

/// Takes the mmap lock for reading, unless that takes long.
pub(super) fn lock_mmap(mm: &Mm) -> Option<MmapReadGuard<'_>> {
    retry(|| mm.try_read_lock())
}

/// Whether all of `range`, which starts on a page boundary, is writable and maps the pages that `expected` returns for their addresses.
pub(super) fn maps_pages(
    mappings: &MmapReadGuard<'_>,
    range: Range<usize>,
    mut expected: impl FnMut(usize) -> Option<*mut bindings::page>,
) -> bool {
    const BATCH: usize = 32;
    let mut address = range.start;
    while address < range.end {
        // Only writable memory can be registered again.
        let vma = mappings.vma_lookup(address);
        let Some(vma) = vma.filter(|vma| vma.flags() & sys::pmig_vm_PMIG_VM_WRITE != 0) else {
            return false;
        };
        let wanted = range
            .end
            .min(vma.end())
            .saturating_sub(address)
            .div_ceil(PAGE_SIZE);
        let mut pages = [ptr::null_mut(); BATCH];
        // SAFETY: The mmap lock is held, and `pages` has room for `BATCH` pages.
        let count = unsafe {
            let (mm, flags) = (mappings.mm(), gup_flags(vma));
            bindings::get_user_pages_remote(
                mm,
                address,
                wanted.min(BATCH),
                flags,
                pages.as_mut_ptr(),
                ptr::null_mut(),
            )
        };
        let mut is_same = count > 0;
        for page in pages.into_iter().take(usize::try_from(count).unwrap_or(0)) {
            is_same &= expected(address) == Some(page);
            // SAFETY: `get_user_pages_remote()` has taken this reference.
            unsafe { sys::pmig_put_page(page) };
            address = address.saturating_add(PAGE_SIZE);
        }
        if !is_same {
            return false;
        }
    }
    true
}

/// Pinned pages are in memory, if not in the page table. A fault on a file other than shmem or hugetlbfs could wait for its server.
fn gup_flags(vma: VmaRef<'_>) -> u32 {
    // SAFETY: A `VmaRef` proves a lock that keeps the VMA, which keeps its file.
    let is_served = unsafe {
        let file = (*vma.as_ptr()).vm_file;
        !file.is_null()
            && vma.flags() & sys::pmig_vm_PMIG_VM_HUGETLB == 0
            && !sys::shmem_mapping((*file).f_mapping)
    };
    if is_served {
        bindings::FOLL_NOFAULT
    } else {
        0
    }
}

/// A region of a ring whose lock is held during `'a`.
pub(super) struct Region<'a>(MappedRegion, PhantomData<&'a ()>);

impl<'a> Region<'a> {
    /// # Safety
    ///
    /// `region` is a copy of a region of the ring that `_guard` locks.
    pub(super) unsafe fn new(region: MappedRegion, _guard: &'a RingGuard<'_>) -> Self {
        Self(region, PhantomData)
    }

    /// The address of the byte at `offset`, and how many bytes there are from it on.
    fn bytes_from(&self, offset: u64) -> Option<(*mut u8, usize)> {
        let size = self.0.nr_pages.saturating_mul(PAGE_SIZE);
        let left = size
            .checked_sub(offset as usize)
            .filter(|left| *left != 0)?;
        (!self.0.ptr.is_null()).then(|| (self.0.ptr.wrapping_add(offset as usize), left))
    }

    /// Where the process of `task` maps this user-provided region. `None` unless it still maps all of it.
    ///
    /// The kernel keeps only the pages. They know their offset in a file or in the original anonymous mapping, so each VMA has at
    /// most one address where they can be.
    pub(super) fn address_in(&self, task: &Task) -> Option<u64> {
        /// How many VMAs that cover the offset are tried: a program can map one page very often.
        const CANDIDATES: usize = 64;
        if self.0.pages.is_null() {
            return None;
        }
        // SAFETY: `uring_lock` keeps the region, which has `nr_pages` pinned pages.
        let pages = unsafe { slice::from_raw_parts(self.0.pages, self.0.nr_pages) };
        // SAFETY: The page is pinned.
        let pgoff = unsafe { sys::pmig_page_pgoff(*pages.first()?) };
        let size = pages.len().saturating_mul(PAGE_SIZE);
        let mm = Mm::of(task)?;
        let mappings = lock_mmap(&mm)?;
        let vma_after = |address| mappings.find_vma(address);
        let candidates = successors(vma_after(0), |vma| vma_after(vma.end())).filter_map(|vma| {
            // SAFETY: The mmap lock keeps the VMA.
            let index = pgoff.checked_sub(unsafe { (*vma.as_ptr()).vm_pgoff })?;
            let address = vma.start().checked_add(index.checked_mul(PAGE_SIZE)?)?;
            (address < vma.end()).then_some(address)
        });
        let found = candidates.take(CANDIDATES).find(|start| {
            let page_at = |address: usize| {
                pages
                    .get(address.wrapping_sub(*start) >> PAGE_SHIFT)
                    .copied()
            };
            maps_pages(&mappings, *start..start.saturating_add(size), page_at)
        });
        found.map(|address| address as u64)
    }
}

impl RingGuard<'_> {
    /// The queues, the SQEs, or the kernel-allocated ring of a buffer group.
    fn region(&self, (region, group): (u32, u32)) -> Option<Region<'_>> {
        let own = match region {
            REGION_QUEUES => compat::ring_region(self.raw()),
            REGION_SUBMISSIONS => compat::sq_region(self.raw()),
            _ => return self.group_region(group),
        };
        // SAFETY: It was just read from this ring.
        Some(unsafe { Region::new(own, self) })
    }
}

impl RingRef<'_> {
    /// Where `task` maps the queues or the SQEs of an `IORING_SETUP_NO_MMAP` ring, or 0.
    pub(crate) fn address(self, task: &Task, region: u32) -> u64 {
        let guard = self
            .0
            .has(sys::IORING_SETUP_NO_MMAP)
            .then(|| self.0.lock())
            .flatten();
        guard
            .and_then(|guard| guard.region((region, 0))?.address_in(task))
            .unwrap_or(0)
    }

    /// Copies from `offset` in `part`, which is a `REGION_*` and a buffer group ID. Returns the number of bytes.
    pub(crate) fn read(self, part: (u32, u32), offset: u64, bytes: &mut [u8]) -> Result<usize> {
        let guard = self.0.lock().ok_or(EBUSY)?;
        let Some((from, left)) = guard
            .region(part)
            .and_then(|region| region.bytes_from(offset))
        else {
            return Ok(0);
        };
        let count = left.min(bytes.len());
        // SAFETY: `uring_lock` keeps the region, and both sides have `count` bytes.
        unsafe { ptr::copy_nonoverlapping(from, bytes.as_mut_ptr(), count) };
        Ok(count)
    }

    /// Writes there, as the program itself could.
    pub(crate) fn write(self, part: (u32, u32), offset: u64, bytes: &[u8]) -> Result {
        let guard = self.0.lock().ok_or(ERANGE)?;
        let room = guard
            .region(part)
            .and_then(|region| region.bytes_from(offset));
        let (to, _) = room
            .filter(|(_, left)| *left >= bytes.len())
            .ok_or(ERANGE)?;
        // SAFETY: `uring_lock` keeps the region, which has room, and protects `cached_sq_head`.
        unsafe {
            ptr::copy_nonoverlapping(bytes.as_ptr(), to, bytes.len());
            // The SQPOLL thread must not take old submissions for new ones.
            if !read_once!(guard.raw(), sq_data).is_null() {
                (*guard.as_ptr()).cached_sq_head = read_once!(guard.rings(), sq.tail);
            }
        }
        Ok(())
    }
}
