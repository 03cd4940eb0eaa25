// SPDX-License-Identifier: GPL-2.0

//! The io_uring state of tasks: registered ring descriptors, the rings that a task has used, and io-wq workers.

use super::context::pause;
use super::context::retry;
use super::context::Context;
use crate::kx::base::rcu;
use crate::kx::file::FileRef;
use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::kx::park::FrozenTask;
use crate::kx::prelude::*;
use crate::kx::sync::MutexGuard;
use crate::kx::task::Task;
use crate::kx::xarray::xa_entries;
use crate::sys;
use crate::sys::btf;
use core::iter::successors;
use kernel::bindings;
use pmig_wire::io_uring::MAX_HANDLES;

/// The rings that `task` has registered with `IORING_REGISTER_RING_FDS`, by index. Fails with `EBUSY` during a long `execve`.
///
/// None unless the task `is_frozen`: if its first use of a ring fails, `__io_uring_add_tctx_node()` frees the table without a grace period.
pub(crate) fn handles(
    task: &Task,
    is_frozen: bool,
) -> Result<[Option<FileRef>; MAX_HANDLES as usize]> {
    if !is_frozen || read_once!(task.raw(), io_uring).is_null() {
        return Ok(Default::default());
    }
    // SAFETY: `signal` lives as long as the task, and `execve` holds this mutex (`prepare_bprm_creds()`).
    unsafe {
        let lock = &raw mut (*task.signal().as_ptr()).cred_guard_mutex;
        let _exec = retry(|| MutexGuard::try_lock(lock)).ok_or(EBUSY)?;
        Ok(core::array::from_fn(|index| handle_of(task, index as u32)))
    }
}

/// The ring that `task` has registered under `index`.
///
/// # Safety
///
/// The task is neither in `execve` nor in its first use of a ring, which may free its `io_uring_task`.
pub(super) unsafe fn handle_of(task: &Task, index: u32) -> Option<FileRef> {
    let _guard = rcu::read_lock();
    let own = read_once!(task.raw(), io_uring).cast::<btf::io_uring_task>();
    if own.is_null() || index >= MAX_HANDLES {
        return None;
    }
    // SAFETY: The task keeps `own`. `get_file_rcu()` returns null or a counted reference.
    unsafe {
        let rings: *mut [_; MAX_HANDLES as usize] = &raw mut (*own).registered_rings;
        FileRef::from_counted(bindings::get_file_rcu(
            rings.cast::<*mut bindings::file>().add(index as usize),
        ))
    }
}

/// The threads that the kernel has created for io_uring in the process of `task`: io-wq workers and SQPOLL threads.
pub(in crate::kx) fn workers<'a>(
    task: &Task,
    _guard: &'a rcu::Guard,
) -> impl Iterator<Item = Live<'a, bindings::task_struct>> {
    // SAFETY: A task that was not yet released in this RCU read-side section leads to its leader and to the thread list, and RCU
    // keeps the threads on that.
    unsafe {
        let is_alive = !task.is_released();
        let leader = Live::from_ptr(read_once!(task.raw(), group_leader)).filter(|_| is_alive);
        let threads = successors(leader, |thread| {
            Live::from_ptr(sys::pmig___next_thread(thread.as_ptr()))
        });
        threads.filter(|thread| read_once!(*thread, flags) & bindings::PF_IO_WORKER != 0)
    }
}

/// Whether a request keeps an io-wq worker of the process busy. SQPOLL threads do not count: their work shows in the ring.
fn has_busy_worker(leader: &Task) -> bool {
    let guard = rcu::read_lock();
    let is_busy = |thread: Live<'_, bindings::task_struct>| {
        // SAFETY: `worker_private` of such a thread is null or its `io_worker`, which is freed by `kfree_rcu()` (`io_worker_exit()`).
        let worker =
            unsafe { Live::from_ptr(read_once!(thread, worker_private).cast::<btf::io_worker>()) };
        let is_exiting = read_once!(thread, flags) & bindings::PF_EXITING != 0;
        worker.is_some_and(|worker| {
            !is_exiting && read_once!(worker, flags) & (1 << btf::IO_WORKER_F_FREE) == 0
        })
    };
    let mut all = workers(leader, &guard);
    all.any(is_busy)
}

/// Whether the process of `leader` has a busy io-wq worker at each of many checks, a short pause apart.
pub(in crate::kx) fn has_work(leader: &Task) -> bool {
    const PAUSES: u32 = 50;
    for _ in 0..PAUSES {
        if !has_busy_worker(leader) {
            return false;
        }
        pause();
    }
    has_busy_worker(leader)
}

/// Whether a ring that a parked thread has used has requests in flight, or cannot be locked.
pub(crate) fn has_requests(held: &FrozenTask<'_>) -> bool {
    let own = read_once!(held.task().raw(), io_uring).cast::<btf::io_uring_task>();
    if own.is_null() {
        return false;
    }
    // SAFETY: Only the task itself, which is parked, frees `own` or removes an entry from `xa`. The indices of that are the
    // addresses of rings, which are not freed while they are in it (`io_ring_exit_work()`).
    unsafe {
        let mut rings = xa_entries(&raw mut (*own).xa, 0)
            .filter_map(|(address, _)| Live::from_ptr(address as *mut _));
        rings.any(|ring| Context(ring).lock().is_none_or(|guard| guard.is_busy()))
    }
}
