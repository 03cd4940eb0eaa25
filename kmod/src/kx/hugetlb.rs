// SPDX-License-Identifier: GPL-2.0

//! Finds the populated ranges of hugetlbfs files (fs/hugetlbfs/inode.c).

use super::file::FileRef;
use crate::sys;
use core::ops::Range;

/// An open hugetlbfs file.
///
/// # Invariants
///
/// `is_file_hugepages()` holds for `file`, and `shift` is the page shift of its file system.
#[derive(Clone, Copy)]
pub(crate) struct HugeFileRef<'a> {
    file: &'a FileRef,
    shift: u8,
}

impl<'a> HugeFileRef<'a> {
    /// Returns `None` unless `file` is on hugetlbfs.
    pub(crate) fn of(file: &'a FileRef) -> Option<Self> {
        // SAFETY: The reference keeps the file alive, and the file its file system.
        let shift = unsafe { sys::pmig_file_page_shift(file.as_ptr()) } as u8;
        // INVARIANT: The helper returns a shift only for hugetlbfs files.
        (shift != 0).then_some(Self { file, shift })
    }

    /// Returns log2 of its page size.
    pub(crate) fn page_shift(self) -> u8 {
        self.shift
    }

    /// Returns the number of its allocated or reserved huge pages.
    pub(crate) fn pages(self) -> u64 {
        // SAFETY: The file is alive and such a file by the type's invariant.
        unsafe { sys::pmig_huge_file_pages(self.file.as_ptr()) as u64 }
    }

    /// Returns its populated byte ranges, in ascending order.
    pub(crate) fn ranges(self) -> impl Iterator<Item = Range<u64>> + 'a {
        let mut from = 0u64;
        core::iter::from_fn(move || {
            let (mut start, mut end) = (from, from);
            // SAFETY: The file is alive and such a file by the type's invariant; the numbers live as long as the call.
            let found = unsafe {
                sys::pmig_huge_file_range(self.file.as_ptr(), &raw mut start, &raw mut end)
            };
            from = end;
            found.then_some(start..end)
        })
    }
}
