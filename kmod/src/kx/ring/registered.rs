// SPDX-License-Identifier: GPL-2.0

//! Registered files and buffers (io_uring/rsrc.c).

use super::memory::lock_mmap;
use super::memory::maps_pages;
use super::RingRef;
use crate::kx::compat::rsrc::bvecs;
use crate::kx::file::FileRef;
use crate::kx::live::read_once;
use crate::kx::mm::Mm;
use crate::kx::task::Task;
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
    start: usize,
    length: usize,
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

impl RingRef<'_> {
    /// Returns the first registered file at or after `*index` with its tag, and advances `*index` to it.
    pub(crate) fn next_file(self, index: &mut u32) -> Option<(FileRef, u64)> {
        /// Clears the flags in the address of a registered file (io_uring/filetable.h).
        const FFS_MASK: usize = !3;
        let guard = self.0.lock()?;
        let tables = guard.tables();
        let (found, slot) =
            (*index..tables.file_slots()).find_map(|index| Some((index, tables.file(index)?)))?;
        *index = found;
        // SAFETY: `uring_lock` keeps the slot, which holds a reference to the file.
        let file = unsafe { FileRef::count((slot.value & FFS_MASK) as *mut _) }?;
        Some((file, slot.tag))
    }

    /// Returns the first registered buffer at or after `*index`, and advances `*index` to it. It is looked for in the mm of `task`.
    pub(crate) fn next_buffer(self, task: &Task, index: &mut u32) -> Option<Buffer> {
        let guard = self.0.lock()?;
        let tables = guard.tables();
        let (found, slot) = (*index..tables.buffer_slots())
            .find_map(|index| Some((index, tables.buffer(index)?)))?;
        *index = found;
        let length = read_once!(slot.value, len) as u64;
        let buffer = Pinned {
            start: read_once!(slot.value, ubuf) as usize,
            length: length as usize,
            parts: bvecs(slot.value),
        };
        let mm = Mm::of(task).filter(|mm| mm.as_ptr() == read_once!(guard.raw(), mm_account));
        Some(Buffer {
            address: buffer.start as u64,
            length,
            tag: slot.tag,
            // A buffer that a driver has lent has no address.
            is_mapped: buffer.start != 0 && mm.is_some_and(|mm| buffer.is_mapped_in(&mm)),
        })
    }
}
