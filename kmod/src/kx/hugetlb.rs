// SPDX-License-Identifier: GPL-2.0

//! Files of hugetlbfs (fs/hugetlbfs/inode.c): their page size, reservations and populated ranges.

use super::file::has_name;
use super::file::FileRef;
use super::list;
use super::live::read_once;
use super::sync::SpinGuard;
use crate::kx::compat;
use crate::kx::compat::container_of;
use crate::sys;
use crate::sys::btf;
use core::ops::Range;
use kernel::bindings;
use kernel::page::PAGE_SHIFT;

/// An open file that consists of huge pages.
///
/// # Invariants
///
/// `is_file_hugepages()` is true of it, and `shift` is its `huge_page_shift()`.
#[derive(Clone, Copy)]
pub(crate) struct HugeFileRef<'a> {
    file: &'a FileRef,
    shift: u8,
}

impl<'a> HugeFileRef<'a> {
    /// Returns `file`, if it is one.
    pub(crate) fn of(file: &'a FileRef) -> Option<Self> {
        // SAFETY: The reference keeps the file, and the file its superblock.
        let shift = unsafe { sys::pmig_file_page_shift(file.as_ptr()) } as u8;
        // INVARIANT: The shift is 0 for all other files.
        (shift != 0).then_some(Self { file, shift })
    }

    /// Returns the base-2 logarithm of its page size.
    pub(crate) fn page_shift(self) -> u8 {
        self.shift
    }

    /// Returns whether `mmap(MAP_HUGETLB)` has made it for itself (mm/mmap.c), and it has no pages.
    ///
    /// A memfd on the same mount has another name. A private mapping adds no page to the file; it has some if it is shared
    /// memory that was opened through procfs.
    pub(super) fn is_empty_and_anonymous(self) -> bool {
        let file = self.file.raw();
        // SAFETY: The file keeps its mapping, its mount and its dentry.
        unsafe {
            let mount = self.file.own_path().mnt;
            (&raw const (*read_once!(file, f_mapping)).nrpages).read_volatile() == 0
                && (*mount).mnt_flags as u32 & sys::PMIG_MNT_INTERNAL != 0
                && has_name(self.file.dentry(), c"anon_hugepage")
        }
    }

    /// Returns how many pages it has or has reserved.
    pub(crate) fn pages(self) -> u64 {
        // SAFETY: The inode is one of hugetlbfs by the invariant, and keeps its reserve map, whose lock protects the regions.
        unsafe {
            let map = compat::reserve_map(self.file.raw_inode().as_ptr());
            let _lock = SpinGuard::lock(&raw mut (*map).lock);
            // A page is entered there at the latest when it is allocated (`alloc_hugetlb_folio()`, mm/hugetlb.c;
            // `__alloc_hugetlb_folio()`, mm/hugetlb.c).
            list::entries(&raw mut (*map).regions).fold(0u64, |pages, link| {
                let region = container_of!(link, btf::file_region, link);
                pages.saturating_add((*region).to.abs_diff((*region).from) as u64)
            })
        }
    }

    /// Iterates over the byte ranges that have pages, in ascending order.
    pub(crate) fn ranges(self) -> impl Iterator<Item = Range<u64>> + 'a {
        // The page cache is indexed in base pages.
        let step = 1usize.wrapping_shl(u32::from(self.shift)) >> PAGE_SHIFT;
        let mut index = 0usize;
        // SAFETY: The file keeps its mapping. Both look-ups take the RCU lock, and the entries are not dereferenced.
        core::iter::from_fn(move || unsafe {
            let pages = &raw mut (*read_once!(self.file.raw(), f_mapping)).i_pages;
            if bindings::xa_find(pages, &mut index, usize::MAX, sys::PMIG_XA_PRESENT).is_null() {
                return None;
            }
            let start = index;
            loop {
                index = index.checked_add(step)?;
                if bindings::xa_load(pages, index).is_null() {
                    return Some((start as u64) << PAGE_SHIFT..(index as u64) << PAGE_SHIFT);
                }
            }
        })
    }
}
