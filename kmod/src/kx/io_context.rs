// SPDX-License-Identifier: GPL-2.0

//! I/O contexts, which hold the I/O priority and are shared by `CLONE_IO` (block/blk-ioc.c).

use super::live::read_once;
use super::live::Live;
use super::park::FrozenTask;
use super::task::Task;
use crate::kx::prelude::*;
use crate::sys;
use kernel::bindings;
use kernel::error::to_result;
use kernel::rbtree::RBTree;

/// `IOPRIO_CLASS_NONE` at level 0 (include/linux/ioprio.h).
const IOPRIO_DEFAULT: c_int = 0;

/// An I/O context that several tasks share.
#[derive(Clone, Copy)]
struct Shared {
    /// TID of the first thread that has it.
    first: u32,
    /// How many threads of the processes have it.
    seen: u32,
}

/// The I/O contexts that threads of the given processes share, with each other or with tasks outside.
pub(crate) struct IoContexts(RBTree<usize, Shared>);

/// Returns the address of the task's I/O context, only for comparisons, and the number of tasks that use it.
fn of_task(task: &Task) -> (usize, u32) {
    let _lock = task.lock();
    // SAFETY: The task lock keeps the context (`exit_io_context()`).
    let context = unsafe { Live::from_ptr(read_once!(task.raw(), io_context)) };
    context.map_or((0, 0), |context| {
        (
            context.as_ptr() as usize,
            read_once!(context, active_ref.counter) as u32,
        )
    })
}

impl IoContexts {
    /// Scans all threads of these processes.
    pub(super) fn of(leaders: &[&Task]) -> Result<Self> {
        let mut all: RBTree<usize, Shared> = RBTree::new();
        for leader in leaders {
            for thread in leader.threads()?.iter() {
                let (address, holders) = of_task(thread);
                if holders < 2 {
                    continue;
                }
                let known = all.get(&address).copied().unwrap_or(Shared {
                    first: thread.own_tid(),
                    seen: 0,
                });
                let seen = known.seen.saturating_add(1);
                all.try_create_and_insert(address, Shared { seen, ..known }, GFP_KERNEL)?;
            }
        }
        Ok(Self(all))
    }

    /// Returns whether a task outside these processes shares the I/O context of `thread`.
    pub(crate) fn is_outside(&self, thread: &Task) -> bool {
        let (address, holders) = of_task(thread);
        let seen = self.0.get(&address).map_or(1, |shared| shared.seen);
        holders > seen
    }

    /// Returns the TID of the first thread that shares the I/O context of `thread`, unless that is `thread` itself.
    pub(crate) fn first(&self, thread: &Task) -> Option<u32> {
        let (address, _) = of_task(thread);
        let first = self.0.get(&address)?.first;
        (first != thread.own_tid()).then_some(first)
    }
}

/// Makes a frozen task share the I/O context of `first`.
pub(crate) fn share(held: &FrozenTask<'_>, first: &Task) -> Result {
    if read_once!(first.raw(), io_context).is_null() {
        // SAFETY: The reference keeps the task. The call creates a context for it.
        to_result(unsafe { bindings::set_task_ioprio(first.as_ptr(), IOPRIO_DEFAULT) })?;
    }
    let shared = {
        let _lock = first.lock();
        let shared = read_once!(first.raw(), io_context);
        if shared.is_null() {
            return Err(ESRCH);
        }
        // SAFETY: The task lock keeps the context. As `__copy_io()`.
        unsafe { sys::pmig_atomic_inc(&raw mut (*shared).active_ref) };
        shared
    };
    let old = {
        let _lock = held.task().lock();
        // SAFETY: The task lock protects the pointer, and the task is frozen, so it does not use its context.
        unsafe { (&raw mut (*held.task().as_ptr()).io_context).replace(shared) }
    };
    // SAFETY: The task's active reference is ours to drop, as in `exit_io_context()`.
    unsafe {
        if !old.is_null() && sys::pmig_atomic_dec_and_test(&raw mut (*old).active_ref) {
            bindings::put_io_context(old);
        }
    }
    Ok(())
}
