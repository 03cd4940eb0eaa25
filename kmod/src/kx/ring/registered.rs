// SPDX-License-Identifier: GPL-2.0

//! Registered files and buffers (io_uring/rsrc.c).

use super::context::xa_entries;
use super::context::RingGuard;
use super::memory::lock_mmap;
use super::memory::maps_pages;
use super::RingRef;
use crate::kx::file::FileRef;
use crate::kx::live::read_once;
use crate::kx::mm::Mm;
use crate::kx::task::Task;
use crate::sys;
use crate::sys::btf;
use core::slice;
use kernel::bindings;
use kernel::page::PAGE_MASK;
use kernel::page::PAGE_SHIFT;

/// A registered buffer.
pub(crate) struct Buffer {
    pub(crate) address: u64,
    pub(crate) length: u64,
    pub(crate) tag: u64,
    /// Whether the process still maps the pinned pages at this address.
    pub(crate) is_mapped: bool,
}

/// A registered buffer of a ring whose lock is held during `'a`.
struct Pinned<'a> {
    tag: u64,
    start: usize,
    length: usize,
    /// A driver has lent it.
    is_kernel: bool,
    /// Pages, or large folios of which only the first and the last may be partial.
    parts: &'a [bindings::bio_vec],
}

impl Pinned<'_> {
    /// The pinned pages stay when their address is unmapped or mapped anew.
    fn is_mapped_in(&self, mm: &Mm) -> bool {
        let Some(mappings) = lock_mmap(mm) else {
            return false;
        };
        let (mut parts, mut part_start) = (self.parts, self.start);
        let page_at = |address: usize| loop {
            let (part, rest) = parts.split_first()?;
            let offset = address.saturating_sub(part_start);
            if offset < part.bv_len as usize {
                let index = offset.saturating_add(part.bv_offset as usize) >> PAGE_SHIFT;
                return Some(part.bv_page.wrapping_add(index));
            }
            (parts, part_start) = (rest, part_start.saturating_add(part.bv_len as usize));
        };
        maps_pages(
            &mappings,
            self.start & PAGE_MASK..self.start.saturating_add(self.length),
            page_at,
        )
    }
}

/// The occupied slots of a table from index `first` on.
///
/// # Safety
///
/// The table's ring is locked for as long as the result is used.
unsafe fn nodes(
    table: btf::io_rsrc_data,
    first: u32,
) -> impl Iterator<Item = (u32, *mut btf::io_rsrc_node)> {
    (first..table.nr).filter_map(move |index| {
        // SAFETY: The table has `nr` slots, which the caller's lock protects.
        let node = unsafe { *table.nodes.add(index as usize) };
        (!node.is_null()).then_some((index, node))
    })
}

impl RingGuard<'_> {
    /// The registered buffers from index `first` on, with their indices.
    fn buffers(&self, first: u32) -> impl Iterator<Item = (u32, Pinned<'_>)> {
        // SAFETY: `uring_lock` keeps the nodes. Those of `buf_table` use `buf`, which has `nr_bvecs` constant parts.
        unsafe {
            nodes(read_once!(self.raw(), buf_table), first).map(|(index, node)| {
                let buffer = *btf::io_rsrc_node::buf(node);
                let pinned = Pinned {
                    tag: (*node).tag,
                    start: (*buffer).ubuf as usize,
                    length: (*buffer).len,
                    is_kernel: u32::from((*buffer).flags) & btf::IO_REGBUF_F_KBUF != 0,
                    parts: slice::from_raw_parts(
                        (&raw const (*buffer).bvec).cast(),
                        (*buffer).nr_bvecs as usize,
                    ),
                };
                (index, pinned)
            })
        }
    }

    /// How many pages its buffers are charged for (`io_buffer_account_pin()`).
    pub(super) fn pinned_pages(&self) -> usize {
        if read_once!(self.raw(), user).is_null() {
            return 0;
        }
        let parts = self.buffers(0).flat_map(|(_, buffer)| buffer.parts);
        // SAFETY: The buffers pin their pages. `uring_lock` protects `hpage_acct`, whose indices are the addresses of the pinned
        // compound pages.
        unsafe {
            let small = parts
                .filter(|part| !sys::pmig_page_is_compound(part.bv_page))
                .count();
            let compound = xa_entries(&raw mut (*self.as_ptr()).hpage_acct, 0);
            compound.fold(small, |sum, (page, _)| {
                sum.saturating_add(sys::pmig_page_size(page as *mut _) >> PAGE_SHIFT)
            })
        }
    }
}

impl RingRef<'_> {
    /// Returns the first registered file at or after `*index` with its tag, and advances `*index` to it.
    pub(crate) fn next_file(self, index: &mut u32) -> Option<(FileRef, u64)> {
        /// Clears the flags in the address of a registered file (io_uring/filetable.h).
        const FFS_MASK: usize = !3;
        let guard = self.0.lock()?;
        // SAFETY: `uring_lock` keeps the nodes. Those of `file_table` use `file_ptr` and hold a reference to that file.
        unsafe {
            let (found, node) = nodes(read_once!(guard.raw(), file_table.data), *index).next()?;
            *index = found;
            let file = FileRef::count((*btf::io_rsrc_node::file_ptr(node) & FFS_MASK) as *mut _)?;
            Some((file, (*node).tag))
        }
    }

    /// Returns the first registered buffer at or after `*index`, and advances `*index` to it. It is looked for in the mm of `task`.
    pub(crate) fn next_buffer(self, task: &Task, index: &mut u32) -> Option<Buffer> {
        let guard = self.0.lock()?;
        let (found, buffer) = guard.buffers(*index).next()?;
        *index = found;
        let mm = Mm::of(task).filter(|mm| mm.as_ptr() == read_once!(guard.raw(), mm_account));
        Some(Buffer {
            address: buffer.start as u64,
            length: buffer.length as u64,
            tag: buffer.tag,
            is_mapped: !buffer.is_kernel && mm.is_some_and(|mm| buffer.is_mapped_in(&mm)),
        })
    }
}
