// SPDX-License-Identifier: GPL-2.0

//! Gives the threads of a process the mm and `sighand_struct` of helper tasks, which get theirs in exchange.
//!
//! So every count of the users of either stays right, and the kernel frees both (compare `copy_mm()` and `copy_sighand()`,
//! kernel/fork.c).

use crate::kx::base::atomic::atomic_store;
use crate::kx::base::atomic::Release;
use crate::kx::compat;
use crate::kx::live::read_once;
use crate::kx::park::Park;
use crate::kx::prelude::*;
use crate::kx::sync::RawSpinIrqGuard;
use crate::kx::sync::SpinGuard;
use crate::kx::task::Task;
use crate::kx::time;
use crate::kx::time::RetryBudget;
use kernel::time::Msecs;
use kernel::types::ScopeGuard;

/// How long parked threads may take until all of them sleep.
const ASLEEP: Msecs = 10_000;

/// A parked thread and its parked helper.
pub(crate) type Pair<'a> = (&'a Park, &'a Park);

/// Pairs whose tasks do not exit while this lives, even if they are killed.
///
/// # Invariants
///
/// Each task is parked and detained, so it has an mm and a `sighand_struct`, and uses neither.
struct PinnedPairs<'a>(&'a [Pair<'a>]);

/// Gives the first task of each pair the mm of the second, and its signal actions if that shares them. The first tasks are all
/// threads of one process.
pub(crate) fn exchange(pairs: &[Pair<'_>]) -> Result {
    let all = || pairs.iter().flat_map(|(one, other)| [*one, *other]);
    let _dismiss = ScopeGuard::new(|| all().for_each(Park::dismiss));
    if !all().all(Park::detain) {
        return Err(ESRCH);
    }
    // INVARIANT: Detained above, and dismissed when this returns.
    PinnedPairs(pairs).exchange()
}

impl PinnedPairs<'_> {
    fn tasks(&self) -> impl Iterator<Item = (&Task, &Task)> {
        self.0.iter().map(|(one, other)| (one.task(), other.task()))
    }

    fn exchange(&self) -> Result {
        let Some(first) = self.tasks().next() else {
            return Ok(());
        };
        // No thread may be left behind.
        if first.0.thread_count() != self.0.len() {
            return Err(EBUSY);
        }
        // After the first exchange there is no way back. None wakes then unless it is killed, and it sleeps again at once.
        let retry_budget = RetryBudget::of(ASLEEP);
        while self
            .tasks()
            .any(|(one, other)| one.is_awake() || other.is_awake())
        {
            if !retry_budget.wait() {
                return Err(ETIMEDOUT);
            }
        }
        if !self.is_consistent(first) {
            return Err(EINVAL);
        }
        self.exchange_sighand(first)?;
        for (one, other) in self.tasks() {
            // SAFETY: By the invariant; `is_consistent` has found that the two have different mms.
            while !unsafe { exchange_mm(one, other) } {
                time::sleep(1);
            }
        }
        Ok(())
    }

    /// Returns whether these are distinct threads of one process, and distinct helpers that share another mm.
    fn is_consistent(&self, (thread, helper): (&Task, &Task)) -> bool {
        let mm = |task: &Task| read_once!(task.raw(), mm);
        let sighand = |task: &Task| read_once!(task.raw(), sighand);
        sighand(thread) != sighand(helper)
            && mm(thread) != mm(helper)
            && self.tasks().enumerate().all(|(index, (one, other))| {
                sighand(one) == sighand(thread)
                    && one.signal().as_ptr() == thread.signal().as_ptr()
                    && mm(other) == mm(helper)
                    // A task that came twice would be exchanged with one that has the same mm by then.
                    && self.tasks().take(index).all(|earlier| earlier.0 != one && earlier.1 != other)
            })
    }

    /// Exchanges the signal actions, unless the first helper has its own. Fails if the helpers do not all share them.
    fn exchange_sighand(&self, (thread, helper): (&Task, &Task)) -> Result {
        let (own, shared) = (
            read_once!(thread.raw(), sighand),
            read_once!(helper.raw(), sighand),
        );
        // SAFETY: The helper keeps its `sighand_struct`, by the invariant.
        if unsafe { (&raw const (*shared).count.refs.counter).read_volatile() } == 1 {
            return Ok(());
        }
        if self
            .tasks()
            .any(|(_, other)| read_once!(other.raw(), sighand) != shared)
        {
            return Err(EINVAL);
        }
        // SAFETY: The two are different and alive. Whoever takes the siglock of another task checks that it is still that
        // task's (`lock_task_sighand()`). Only `do_notify_parent()` does not, and no child exits now unless it is killed.
        unsafe {
            let _own = SpinGuard::lock_irq(&raw mut (*own).siglock);
            let _shared = SpinGuard::lock_nested(&raw mut (*shared).siglock);
            for (one, other) in self.tasks() {
                atomic_store(&raw mut (*one.as_ptr()).sighand, shared, Release);
                atomic_store(&raw mut (*other.as_ptr()).sighand, own, Release);
            }
        }
        Ok(())
    }
}

/// Exchanges the mms of two tasks. Returns false, having done nothing, if one of them is runnable or on a CPU.
///
/// # Safety
///
/// Both are parked and detained, and have different mms.
unsafe fn exchange_mm(one: &Task, other: &Task) -> bool {
    // The scheduler locks two tasks in the order of their addresses (`migrate_swap_stop()`, kernel/sched/core.c).
    let (low, high) = match one.key() < other.key() {
        true => (one.as_ptr(), other.as_ptr()),
        false => (other.as_ptr(), one.as_ptr()),
    };
    // SAFETY: Both keep their mms. The task locks
    // exclude `get_task_mm()`, and the `pi_lock`s exclude wake-ups. The CPU that a task wakes on loads the mm that it has
    // then (`context_switch()`).
    unsafe {
        let (low_mm, high_mm) = ((*low).mm, (*high).mm);
        let (low_fields, high_fields) = (
            &raw mut (*low_mm).__bindgen_anon_1,
            &raw mut (*high_mm).__bindgen_anon_1,
        );
        let _users = compat::task::lock_mm_users([low_mm, high_mm]);
        let _low_task = SpinGuard::lock(&raw mut (*low).alloc_lock);
        let _high_task = SpinGuard::lock_nested(&raw mut (*high).alloc_lock);
        let _low_wake = RawSpinIrqGuard::lock(&raw mut (*low).pi_lock);
        let _high_wake = RawSpinIrqGuard::lock_nested(&raw mut (*high).pi_lock);
        if one.is_awake() || other.is_awake() {
            return false;
        }
        ((*low).mm, (*low).active_mm) = (high_mm, high_mm);
        ((*high).mm, (*high).active_mm) = (low_mm, low_mm);
        if (*low_fields).owner == low {
            (*low_fields).owner = high;
        }
        if (*high_fields).owner == high {
            (*high_fields).owner = low;
        }
        compat::task::swap_mm_state(low, high);
    }
    true
}
