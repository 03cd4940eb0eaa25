// SPDX-License-Identifier: GPL-2.0

//! Short-lived references to the pages of another process (`get_user_pages_remote()`).

use crate::kx::mm::Mm;
use crate::kx::prelude::*;
use crate::sys;
use core::mem::MaybeUninit;
use core::ptr::NonNull;
use kernel::bindings;

/// Maximum number of pages in a batch, which is one frame.
const CAPACITY: usize = pmig_wire::pages::MAX_PAGES as usize;

/// How the pages are accessed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// Read, regardless of the protection.
    Read,
    /// Write, regardless of the protection of a private mapping.
    Write,
}

/// Gets up to `pages.len()` pages from `address` on, pinning them if they will be written. Returns their count.
fn get(
    mm: &Mm,
    address: u64,
    (access, flags): (Access, u32),
    pages: &mut [MaybeUninit<*mut bindings::page>],
) -> Result<usize> {
    let take = match access {
        Access::Read => bindings::get_user_pages_remote,
        Access::Write => bindings::pin_user_pages_remote,
    };
    let mut locked = 1;
    let lock = mm.read_lock()?;
    // SAFETY: The mm is alive and locked; `pages` has room for as many as are asked for; `locked` says afterwards whether
    // the lock is still held.
    let result = unsafe {
        take(
            mm.as_ptr(),
            address as usize,
            pages.len(),
            flags,
            pages.as_mut_ptr().cast(),
            &mut locked,
        )
    };
    if locked == 0 {
        core::mem::forget(lock);
    }
    usize::try_from(result).map_err(|_| Error::from_errno(result as i32))
}

/// Gets the page at `address` with the given GUP flags, and puts it again.
fn visit(mm: &Mm, address: u64, flags: u32) -> Result {
    let mut page = [MaybeUninit::uninit()];
    let taken = get(mm, address, (Access::Read, flags), &mut page)?;
    for page in page.iter().take(taken) {
        // SAFETY: `get` has put a reference there, which is ours to drop.
        unsafe { sys::pmig_put_page(page.assume_init()) };
    }
    Ok(())
}

/// Write-faults the page at `address`, so that dirty tracking sees it as if the process had written to it.
pub(crate) fn touch(mm: &Mm, address: u64) -> Result {
    visit(mm, address, bindings::FOLL_FORCE | bindings::FOLL_WRITE)
}

/// Whether the page at `address` can be written to without a page fault, by the process or by a debugger.
pub(super) fn is_writable(mm: &Mm, address: u64) -> Result<bool> {
    let flags = bindings::FOLL_FORCE | bindings::FOLL_WRITE | bindings::FOLL_NOFAULT;
    match visit(mm, address, flags) {
        Err(error) if error == EFAULT => Ok(false),
        result => result.map(|()| true),
    }
}

/// Maps the transparent huge page at `address`, if there is one, by ordinary page table entries. The folio stays whole.
pub(super) fn split_huge_mapping(mm: &Mm, address: u64) -> Result {
    let flags = bindings::FOLL_FORCE | bindings::FOLL_SPLIT_PMD | bindings::FOLL_NOFAULT;
    match visit(mm, address, flags) {
        Err(error) if error == EFAULT => Ok(()),
        result => result,
    }
}

/// References to a batch of pages, in ascending address order.
pub(crate) struct PageBatch {
    pages: KVec<*mut bindings::page>,
    vectors: KVec<bindings::bio_vec>,
    access: Access,
}

// SAFETY: References to pages may be used and dropped anywhere.
unsafe impl Send for PageBatch {}

impl Drop for PageBatch {
    fn drop(&mut self) {
        self.clear();
    }
}

impl PageBatch {
    /// An empty batch with room for a whole frame.
    pub(crate) fn new(access: Access) -> Result<Self> {
        Ok(Self {
            pages: KVec::with_capacity(CAPACITY, GFP_KERNEL)?,
            vectors: KVec::with_capacity(CAPACITY, GFP_KERNEL)?,
            access,
        })
    }

    /// Number of pages.
    pub(crate) fn len(&self) -> usize {
        self.pages.len()
    }

    /// Releases all pages.
    pub(crate) fn clear(&mut self) {
        match self.access {
            Access::Read => {
                for page in self.pages.iter() {
                    // SAFETY: The reference is ours to drop.
                    unsafe { sys::pmig_put_page(*page) };
                }
            }
            // SAFETY: The pins are ours to drop. The pages are marked dirty first, a huge page once, so that they are
            // not taken for clean copies of a file or of swap (mm/gup.c).
            Access::Write => unsafe {
                bindings::unpin_user_pages_dirty_lock(
                    self.pages.as_mut_ptr(),
                    self.pages.len(),
                    true,
                );
            },
        }
        self.pages.clear();
        self.vectors.clear();
    }

    /// Adds up to `count` pages from `address` on and returns their count. Fails for an unreadable page.
    pub(crate) fn take(&mut self, mm: &Mm, address: u64, count: usize) -> Result<usize> {
        let count = CAPACITY.saturating_sub(self.pages.len()).min(count);
        let room = self.pages.spare_capacity_mut().get_mut(..count);
        let flags = match self.access {
            // `FOLL_DUMP` would report a huge page that is being migrated as a hole (`follow_pmd_mask()`, mm/gup.c).
            Access::Read => bindings::FOLL_FORCE | bindings::FOLL_HWPOISON,
            Access::Write => bindings::FOLL_FORCE | bindings::FOLL_WRITE,
        };
        let taken = get(mm, address, (self.access, flags), room.ok_or(EINVAL)?)?;
        // SAFETY: `get` has initialized `taken` more elements, within the capacity.
        unsafe { self.pages.inc_len(taken) };
        Ok(taken)
    }

    /// Builds one `bio_vec` for each page, for socket I/O.
    pub(crate) fn prepare(&mut self) -> Result {
        self.vectors.clear();
        for page in self.pages.iter() {
            self.vectors.push(
                bindings::bio_vec {
                    bv_page: *page,
                    bv_len: bindings::PAGE_SIZE as u32,
                    bv_offset: 0,
                },
                GFP_KERNEL,
            )?;
        }
        Ok(())
    }

    /// The vectors of some pages, after [`PageBatch::prepare`].
    pub(super) fn vectors(&self, first: usize, count: usize) -> Result<&[bindings::bio_vec]> {
        let end = first.checked_add(count).ok_or(EINVAL)?;
        self.vectors.get(first..end).ok_or(EINVAL)
    }

    fn page(&self, index: usize) -> Option<NonNull<bindings::page>> {
        NonNull::new(*self.pages.get(index)?)
    }

    /// Returns whether a page is anonymous rather than file-backed.
    pub(crate) fn is_anonymous(&self, index: usize) -> bool {
        self.page(index).is_some_and(|page| {
            // SAFETY: The batch holds the page.
            unsafe { sys::pmig_page_is_anonymous(page.as_ptr()) }
        })
    }

    /// Returns whether a page is pinned for DMA, whose writes bypass the page tables.
    pub(crate) fn is_pinned(&self, index: usize) -> bool {
        self.page(index).is_some_and(|page| {
            // SAFETY: The batch holds the page.
            unsafe { sys::pmig_page_is_pinned(page.as_ptr()) }
        })
    }

    /// Whether a page holds only zeros.
    pub(crate) fn is_zero(&self, index: usize) -> bool {
        self.page(index).is_some_and(|page| {
            // SAFETY: The batch holds the page.
            unsafe {
                let address = bindings::kmap_local_page(page.as_ptr());
                let is_zero = bindings::memchr_inv(address, 0, kernel::page::PAGE_SIZE).is_null();
                bindings::kunmap_local(address);
                is_zero
            }
        })
    }
}
