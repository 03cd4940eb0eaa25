// SPDX-License-Identifier: GPL-2.0

//! I/O contexts, which hold the I/O priority and are shared by `CLONE_IO` (block/blk-ioc.c).

use super::task::Task;
use crate::sys;
use kernel::error::to_result;
use kernel::prelude::*;
use kernel::rbtree::RBTree;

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
    let mut holders = 0;
    // SAFETY: The task is alive; the helper takes the lock that guards the pointer. The number lives as long as the call.
    let address = unsafe { sys::pmig_task_io_context(task.as_ptr(), &raw mut holders) };
    (address as usize, holders)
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
pub(crate) fn share(task: &Task, first: &Task) -> Result {
    // SAFETY: Both tasks are alive; the helper takes the locks that guard the pointers.
    to_result(unsafe { sys::pmig_share_io_context(task.as_ptr(), first.as_ptr()) })
}
