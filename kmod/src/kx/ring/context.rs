// SPDX-License-Identifier: GPL-2.0

//! `struct io_ring_ctx` and its lock.
//!
//! `uring_lock` protects all that is read or set of a ring. A submitter holds it, so a program that is not frozen can keep it for
//! as long as it likes: it is never waited for without a limit.

use crate::kx::compat;
use crate::kx::compat::rsrc::Tables;
use crate::kx::list;
use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::sys;
use crate::sys::btf;
use core::ptr::NonNull;
use kernel::bindings;

/// Sleeps for up to a millisecond.
pub(super) fn pause() {
    // SAFETY: All callers are in process context and hold no spinlock.
    unsafe { bindings::usleep_range_state(500, 1000, bindings::TASK_UNINTERRUPTIBLE) };
}

/// Repeats `try_lock` for up to 100 milliseconds, or until the current task is killed.
pub(super) fn retry<T>(mut try_lock: impl FnMut() -> Option<T>) -> Option<T> {
    const RETRIES: u32 = 100;
    for _ in 0..RETRIES {
        let guard = try_lock();
        // SAFETY: The current task is valid.
        if guard.is_some() || unsafe { sys::pmig_fatal_signal_pending(bindings::get_current()) } {
            return guard;
        }
        pause();
    }
    try_lock()
}

/// A ring that is not freed during `'a`.
#[derive(Clone, Copy)]
pub(super) struct Context<'a>(pub(super) Live<'a, btf::io_ring_ctx>);

impl<'a> Context<'a> {
    pub(super) fn as_ptr(self) -> *mut btf::io_ring_ctx {
        self.0.as_ptr()
    }

    /// Whether it was set up with this `IORING_SETUP_*` flag.
    pub(super) fn has(self, flag: u32) -> bool {
        read_once!(self.0, flags) & flag != 0
    }

    /// Whether an SQPOLL thread submits what the program adds, without a system call.
    pub(super) fn is_polled(self) -> bool {
        !read_once!(self.0, sq_data).is_null() && !self.has(sys::IORING_SETUP_R_DISABLED)
    }

    /// Takes `uring_lock`, unless that takes long.
    pub(super) fn lock(self) -> Option<RingGuard<'a>> {
        retry(|| {
            // SAFETY: The ring is valid.
            let is_locked =
                unsafe { sys::pmig_mutex_trylock(&raw mut (*self.as_ptr()).uring_lock) };
            (is_locked != 0).then(|| RingGuard(self.0))
        })
    }
}

/// Holds `uring_lock`.
pub(super) struct RingGuard<'a>(Live<'a, btf::io_ring_ctx>);

impl Drop for RingGuard<'_> {
    fn drop(&mut self) {
        // SAFETY: `Context::lock` has locked it.
        unsafe { bindings::mutex_unlock(&raw mut (*self.as_ptr()).uring_lock) };
    }
}

impl RingGuard<'_> {
    pub(super) fn as_ptr(&self) -> *mut btf::io_ring_ctx {
        self.0.as_ptr()
    }

    /// Its fields, for [`read_once!`].
    pub(super) fn raw(&self) -> Live<'_, btf::io_ring_ctx> {
        self.0
    }

    /// Its registered files and buffers.
    pub(super) fn tables(&self) -> Tables<'_> {
        // SAFETY: The result borrows this guard.
        unsafe { Tables::new(self.0) }
    }

    /// The heads and tails of its queues, which the program can write to.
    pub(super) fn rings(&self) -> Live<'_, btf::io_rings> {
        // SAFETY: A ring that has a file has its queues, and `io_register_resize_rings()` replaces them only under `uring_lock`.
        unsafe { Live::new(NonNull::new_unchecked(read_once!(self.0, rings))) }
    }

    /// Whether it has requests in flight, or submissions or completions that are not yet in their queue.
    pub(super) fn is_busy(&self) -> bool {
        let (ring, rings) = (self.0, self.rings());
        // SAFETY: The ring is valid, and only the heads of the lists are read.
        let has_backlog = unsafe {
            !list::is_empty(&raw const (*self.as_ptr()).cq_overflow_list)
                || !list::is_empty(&raw const (*self.as_ptr()).defer_list)
        };
        let sq_head = read_once!(ring, cached_sq_head);
        !self.are_all_requests_free()
            || compat::ring::is_draining(ring)
            || has_backlog
            || !read_once!(ring, submit_state.link.head).is_null()
            || !read_once!(ring, submit_state.compl_reqs.first).is_null()
            || read_once!(rings, sq.head) != sq_head
            || (Context(ring).is_polled() && read_once!(rings, sq.tail) != sq_head)
    }

    /// Completed requests are cached on a free list, so one that is allocated and not there is in flight.
    fn are_all_requests_free(&self) -> bool {
        let mut node = read_once!(self.0, submit_state.free_list.next);
        for _ in 0..compat::ring::allocated_requests(self.0) {
            if node.is_null() {
                return false;
            }
            // SAFETY: `uring_lock` protects the free list.
            node = unsafe { (*node).next };
        }
        node.is_null()
    }
}
