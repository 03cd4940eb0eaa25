// SPDX-License-Identifier: GPL-2.0

//! The IDs of a task in nested PID namespaces (kernel/pid.c).

use super::PidType;
use super::Task;
use crate::kx::base::rcu;
use crate::kx::live::read_once;
use crate::kx::prelude::*;
use core::ptr;
use core::slice;
use kernel::bindings;
use pmig_wire::process::InnerNumber;
use pmig_wire::process::MAX_INNER_NUMBERS;

/// A PID namespace, held by its init.
pub(crate) struct PidNamespace(Task);

impl PartialEq for PidNamespace {
    fn eq(&self, other: &Self) -> bool {
        // An `execve` in another thread replaces the leader, but not this structure (`de_thread()`, fs/exec.c).
        self.0.signal().as_ptr() == other.0.signal().as_ptr()
    }
}

impl PidNamespace {
    /// Returns that of the current task.
    pub(crate) fn current() -> Result<Self> {
        Task::find(1).map(Self).ok_or(ESRCH)
    }

    pub(crate) fn is_initial(&self) -> bool {
        self.0.global_tgid() == 1
    }

    /// Returns whether its init has exited, which kills all of its tasks (`zap_pid_ns_processes()`, kernel/pid_namespace.c).
    pub(crate) fn has_ended(&self) -> bool {
        self.0.is_ending()
    }
}

impl Task {
    /// Returns the `upid`s of a PID of the task, indexed by namespace level. Empty once the task has been released.
    fn upids<'a>(&self, of: PidType, _guard: &'a rcu::Guard) -> &'a [bindings::upid] {
        let pid = match of {
            PidType::Thread => Some(read_once!(self.raw(), thread_pid)),
            of => read_once!(self.signal(), pids).get(of as usize).copied(),
        };
        let Some(pid) = pid.filter(|pid| !pid.is_null()) else {
            return &[];
        };
        // SAFETY: A `struct pid` is freed after a grace period (`free_pid()`). `alloc_pid()` fills in `level + 1` entries,
        // which never change.
        unsafe {
            let count = ((*pid).level as usize).saturating_add(1);
            slice::from_raw_parts((&raw const (*pid).numbers).cast(), count)
        }
    }

    /// Returns the level of its own PID namespace; 0 once it has been released.
    pub(super) fn own_level(&self) -> u32 {
        let guard = rcu::read_lock();
        self.upids(PidType::Thread, &guard).len().saturating_sub(1) as u32
    }

    /// Returns the PID namespace in which it is numbered, valid as long as `guard`. Null once it has been released.
    pub(in crate::kx) fn pid_namespace(&self, guard: &rcu::Guard) -> *mut bindings::pid_namespace {
        let upid = self.upids(PidType::Thread, guard).get(self.level as usize);
        upid.map_or(ptr::null_mut(), |upid| upid.ns)
    }

    /// Returns its IDs in the PID namespaces below the one in which it is numbered, outermost first.
    pub(crate) fn inner_numbers(&self, of: PidType) -> Result<KVec<InnerNumber>> {
        let mut numbers = KVec::with_capacity(MAX_INNER_NUMBERS, GFP_KERNEL)?;
        let guard = rcu::read_lock();
        let inner = self
            .upids(of, &guard)
            .iter()
            .skip((self.level as usize).saturating_add(1));
        for upid in inner.take(MAX_INNER_NUMBERS) {
            // SAFETY: A `struct pid` holds a reference to its innermost namespace, and each namespace one to its parent.
            let namespace = unsafe { (*upid.ns).ns.inum };
            let number = InnerNumber {
                namespace: namespace.into(),
                number: (upid.nr as u32).into(),
            };
            numbers.push_within_capacity(number)?;
        }
        Ok(numbers)
    }
}
