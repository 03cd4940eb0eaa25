// SPDX-License-Identifier: GPL-2.0

//! The siglock of a task.

use crate::kx::base::rcu;
use crate::kx::live::read_once;
use crate::kx::park::FrozenTask;
use crate::kx::sync::SpinGuard;
use crate::kx::task::Task;

/// Holds the siglock of a task. Meanwhile the task keeps its `sighand_struct` and is not released (`__exit_signal()`).
pub(in crate::kx) struct SiglockGuard<'a> {
    task: &'a Task,
    _lock: SpinGuard<'a>,
}

impl<'a> SiglockGuard<'a> {
    /// Takes the siglock of a frozen task.
    pub(in crate::kx) fn lock(held: &'a FrozenTask<'_>) -> Self {
        let task = held.task();
        // SAFETY: A held task has not been released, so it has its `sighand_struct`.
        let _lock =
            unsafe { SpinGuard::lock_irq(&raw mut (*read_once!(task.raw(), sighand)).siglock) };
        Self { task, _lock }
    }

    /// Takes the siglock of any task, as `lock_task_sighand()`, which is not exported. `None` if the task has been released.
    pub(in crate::kx) fn try_lock(task: &'a Task) -> Option<Self> {
        let _rcu = rcu::read_lock();
        loop {
            let sighand = read_once!(task.raw(), sighand);
            if sighand.is_null() {
                return None;
            }
            // SAFETY: The cache is `SLAB_TYPESAFE_BY_RCU` and its constructor initializes the lock (kernel/fork.c). The guard
            // outlives the RCU section only if the object is still that of the task.
            let _lock = unsafe { SpinGuard::lock_irq(&raw mut (*sighand).siglock) };
            if sighand == read_once!(task.raw(), sighand) {
                return Some(Self { task, _lock });
            }
        }
    }

    /// Sets or clears `JOBCTL_*` bits.
    pub(in crate::kx) fn assign_jobctl(&self, bits: u32, on: bool) {
        let old = read_once!(self.task.raw(), jobctl);
        let new = if on {
            old | bits as usize
        } else {
            old & !(bits as usize)
        };
        // SAFETY: The siglock serializes the writers of `jobctl`.
        unsafe { (&raw mut (*self.task.as_ptr()).jobctl).write_volatile(new) };
    }
}
