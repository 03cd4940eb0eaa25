// SPDX-License-Identifier: GPL-2.0

//! Adds buffers at either end of a pipe's ring (fs/pipe.c).

use crate::kx::file::FileRef;
use crate::kx::live::read_once;
use crate::kx::prelude::*;
use crate::kx::sync::MutexGuard;
use crate::sys;
use crate::sys::btf::pipe_buffer;
use core::mem::ManuallyDrop;
use kernel::bindings;
use kernel::page::Page;
use kernel::page::PAGE_SIZE;

/// Pages for a pipe, and a ring that holds them together with those that it has.
pub(super) struct PipeData {
    /// Each with the number of bytes in it.
    pages: KVVec<(Page, u32)>,
    ring: KVec<pipe_buffer>,
}

impl PipeData {
    /// Returns `None` unless `file` is a pipe that only writers fill.
    pub(super) fn new(file: &FileRef) -> Option<Self> {
        let _pipe = file.raw_pipe()?;
        #[cfg(CONFIG_WATCH_QUEUE)]
        read_once!(_pipe, watch_queue).is_null().then_some(())?;
        Some(Self {
            pages: KVVec::new(),
            ring: KVec::new(),
        })
    }

    pub(super) fn push(&mut self, file: &FileRef, bytes: &[u8]) -> Result {
        for part in bytes.chunks(PAGE_SIZE) {
            let page = Page::alloc_page(GFP_KERNEL | kernel::alloc::flags::__GFP_ZERO)?;
            // SAFETY: `part` is valid for its length, and nobody else has the page.
            unsafe { page.write_raw(part.as_ptr(), 0, part.len()) }?;
            self.pages.push((page, part.len() as u32), GFP_KERNEL)?;
        }
        self.reserve(read_once!(file.raw_pipe().ok_or(EINVAL)?, ring_size))
    }

    /// Makes the ring large enough for a pipe whose own has `slots`.
    fn reserve(&mut self, slots: u32) -> Result {
        let needed = self.pages.len().saturating_add(slots as usize);
        let needed = needed.checked_next_power_of_two().ok_or(E2BIG)?;
        if self.ring.len() < needed {
            let flags = GFP_KERNEL | kernel::alloc::flags::__GFP_NOWARN;
            let mut ring = KVec::with_capacity(needed, flags)?;
            for _ in 0..needed {
                // SAFETY: An unused slot is all zeros (`pipe_resize_ring()`).
                ring.push(unsafe { core::mem::zeroed() }, flags)?;
            }
            self.ring = ring;
        }
        Ok(())
    }

    /// As `pipe_resize_ring()`, except that the indices stay, which `pipe_poll()` reads without the lock. The capacity
    /// grows if it must: `splice` relies on a pipe having no more than `max_usage` buffers.
    pub(super) fn apply(mut self, file: &FileRef, is_last: bool) {
        let Some(pipe) = file.raw_pipe() else { return };
        let pipe = pipe.as_ptr();
        // SAFETY: The file keeps the pipe, whose mutex protects the ring and its indices. Each buffer is in one ring
        // afterwards, and owns the reference to its page. The new ring is from `kmalloc()`, as `free_pipe_info()` expects.
        unsafe {
            let lock = MutexGuard::lock(&raw mut (*pipe).mutex);
            // Only a pipe that was resized meanwhile needs memory.
            if self.reserve((*pipe).ring_size).is_err() {
                pr_err!("no memory to put data back into a pipe\n");
                return;
            }
            let (head, tail) = (
                sys::pmig_pipe_head(pipe.cast()),
                sys::pmig_pipe_tail(pipe.cast()),
            );
            let (count, used) = (self.pages.len() as u32, (*head).wrapping_sub(*tail));
            let (ring, size, _) = self.ring.into_raw_parts();
            let slot = |ring: *mut pipe_buffer, size: usize, index: u32| {
                ring.add(index as usize & size.wrapping_sub(1))
            };
            for index in (0..used).map(|offset| (*tail).wrapping_add(offset)) {
                let old = slot((*pipe).bufs, (*pipe).ring_size as usize, index);
                slot(ring, size, index).copy_from_nonoverlapping(old, 1);
            }
            let mut index = if is_last {
                *head
            } else {
                (*tail).wrapping_sub(count)
            };
            for (page, length) in self.pages {
                let buffer = slot(ring, size, index);
                (*buffer).page = ManuallyDrop::new(page).as_ptr();
                (*buffer).len = length;
                (*buffer).ops = (&raw const sys::nosteal_pipe_buf_ops).cast_mut().cast();
                index = index.wrapping_add(1);
            }
            bindings::kfree((*pipe).bufs.cast());
            (*pipe).bufs = ring;
            (*pipe).ring_size = size as u32;
            let capacity = (*pipe).max_usage.max(used.saturating_add(count));
            (&raw mut (*pipe).max_usage).write_volatile(capacity);
            match is_last {
                true => head.write_volatile((*head).wrapping_add(count)),
                false => tail.write_volatile((*tail).wrapping_sub(count)),
            }
            drop(lock);
            let readable = sys::PMIG_EPOLLIN as *mut c_void;
            bindings::__wake_up(
                &raw mut (*pipe).rd_wait,
                bindings::TASK_INTERRUPTIBLE,
                1,
                readable,
            );
            let readers = &raw mut (*pipe).fasync_readers;
            bindings::kill_fasync(readers, bindings::SIGIO as i32, bindings::POLL_IN as i32);
        }
    }
}
