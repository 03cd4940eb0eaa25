// SPDX-License-Identifier: GPL-2.0

//! Gives a fresh AIO context the address, size and positions of the source's.

use super::context::Context;
use crate::kx::base::rcu;
use crate::kx::live::read_once;
use crate::kx::mm::Mm;
use crate::kx::prelude::*;
use crate::kx::sync::SpinGuard;
use crate::sys;
use kernel::bindings;
use kernel::error::from_err_ptr;
use kernel::error::to_result;
use kernel::ffi::c_void;
use kernel::page::PAGE_SIZE;
use pmig_core::aio::places;
use pmig_core::aio::waiting;
use pmig_wire::aio::AioContext;

/// Restores `from`, which is validated, into an unused context of the current task. All other tasks of its mm are parked.
///
/// The ring is mapped anew, because `mremap()` moves a ring only at its original size (`aio_ring_mremap()`).
pub(in crate::kx) fn place_own(from: &AioContext) -> Result {
    let size = (from.pages.get() as usize).saturating_mul(PAGE_SIZE);
    let mm = Mm::current().ok_or(EINVAL)?;
    let context = {
        let guard = rcu::read_lock();
        let context = Context::at(&mm, from.index.get(), &guard).ok_or(EINVAL)?;
        let fits = (1..=read_once!(context.0, mmap_size)).contains(&size);
        if !fits || context.in_flight() != 0 || read_once!(context.0, tail) != 0 {
            return Err(EINVAL);
        }
        // SAFETY: No other task runs in this mm, so nobody destroys the context.
        unsafe { context.extend() }.ok_or(EINVAL)?
    };
    let raw = context.as_ptr();
    // SAFETY: This is process context without locks, and the context keeps its file. `ioctx_lock` protects the three fields, as in
    // `aio_ring_mremap()`.
    unsafe {
        to_result(bindings::vm_munmap((*raw).mmap_base, (*raw).mmap_size))?;
        let address = map((*raw).aio_ring_file, from.address.get() as usize, size)?;
        let _lock = SpinGuard::lock(&raw mut (*mm.fields().as_ptr()).ioctx_lock);
        (*raw).user_id = address;
        (*raw).mmap_base = address;
        (*raw).mmap_size = size;
    }
    set_positions(context, from);
    Ok(())
}

/// Maps a ring regardless of rlimits: the program already had it when they were set.
///
/// # Safety
///
/// `ring` is a valid file, and no other thread of the current process runs.
unsafe fn map(ring: *mut bindings::file, address: usize, size: usize) -> Result<usize> {
    const RLIM_INFINITY: usize = usize::MAX;
    const PROTECTION: usize = (sys::PROT_READ | sys::PROT_WRITE) as usize;
    const FLAGS: usize = (sys::MAP_SHARED | sys::MAP_FIXED) as usize;
    // SAFETY: The current task has its `signal`, whose limits no other thread uses meanwhile. The caller vouches for `ring`.
    let mapped = unsafe {
        let signal = (*bindings::get_current()).signal;
        let space = &raw mut (*signal).rlim[bindings::RLIMIT_AS as usize].rlim_cur;
        let locked = &raw mut (*signal).rlim[bindings::RLIMIT_MEMLOCK as usize].rlim_cur;
        let saved = (space.replace(RLIM_INFINITY), locked.replace(RLIM_INFINITY));
        let mapped = bindings::vm_mmap(ring, address, size, PROTECTION, FLAGS, 0);
        (*space, *locked) = saved;
        mapped
    };
    from_err_ptr(mapped as *mut c_void).map(|_| mapped)
}

/// Shrinks an unused context to the pages of `from`, which it has at least, and sets its head and tail.
fn set_positions(context: Context<'_>, from: &AioContext) {
    let (slots, waiting) = (places(from.pages.get()), waiting(from));
    let usable = slots.saturating_sub(1);
    // SAFETY: Reads a variable that is constant after boot.
    let cpus = unsafe { sys::pmig_num_possible_cpus() };
    let batch = usable.checked_div(cpus.saturating_mul(4)).unwrap_or(0);
    let raw = context.as_ptr();
    let _lock = context.lock_completion();
    // SAFETY: `completion_lock` is held, and no task submits or reaps meanwhile.
    unsafe {
        (*raw).nr_events = slots;
        (*raw).tail = from.tail.get();
        // Their slots become available when they are reaped (`refill_reqs_available()`).
        (*raw).completed_events = waiting;
        sys::pmig_atomic_set(
            &raw mut (*raw).reqs_available,
            usable.saturating_sub(waiting) as i32,
        );
        (*raw).req_batch = batch.max(1);
        let header = context.header();
        (*header).nr = slots;
        (*header).head = from.head.get();
        (*header).tail = from.tail.get();
    }
}
