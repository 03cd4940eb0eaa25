// SPDX-License-Identifier: GPL-2.0

//! Detects properties of a task that may prevent its migration.

use super::aio;
use super::landlock;
use super::live::read_once;
use super::ring;
use super::seccomp;
use super::seccomp::Mode;
use super::task::Task;
use super::timer;
use crate::sys;
use kernel::bindings;
use pmig_wire::process::facts;

/// Computes the bits of [`pmig_wire::process::facts`].
impl Task {
    /// Returns the facts of this thread alone.
    pub(crate) fn thread_facts(&self) -> u64 {
        const SCHED_EXT: u32 = 7;
        let raw = self.raw();
        let task = self.as_ptr();
        let restricted = seccomp::mode(self);
        let has_thread_flag =
            |bit: u32| read_once!(raw, thread_info.flags) as u64 & (1 << bit) != 0;
        // SAFETY: The task is alive; every helper reads one word or compares list heads of it.
        let found = unsafe {
            [
                (facts::KERNEL_THREAD, self.is_kernel_thread()),
                (facts::SECCOMP_LISTENER, seccomp::has_listener(self)),
                // Seccomp kills it, and with it the process, on its return to user mode.
                (
                    facts::EXITING,
                    restricted == Mode::Dead && !self.is_exiting(),
                ),
                (facts::COMPAT, has_thread_flag(bindings::TIF_ADDR32)),
                (facts::IO_URING, ring::is_bound(self)),
                (facts::AIO, aio::submits_slowly(self)),
                (facts::IO_PORTS, sys::pmig_task_has_ioports(task)),
                (facts::BREAKPOINT, sys::pmig_task_has_breakpoints(task)),
                (facts::SHADOW_STACK, sys::pmig_task_has_shadow_stack(task)),
                (
                    facts::LSM_LABEL,
                    sys::pmig_task_is_confined(task, landlock::cred_bytes()),
                ),
                (facts::PERF_EVENTS, sys::pmig_task_has_perf_events(task)),
                (facts::SCHED_SPECIAL, read_once!(raw, policy) == SCHED_EXT),
                (facts::UPROBES, !read_once!(raw, utask).is_null()),
            ]
        };
        let mut all = if self.has_keys() { facts::KEYRINGS } else { 0 };
        for (fact, is_true) in found {
            if is_true {
                all |= fact;
            }
        }
        all
    }

    /// Returns whether it has a thread or process keyring that cannot be recreated: one with keys, or one that threads
    /// share.
    fn has_keys(&self) -> bool {
        let is_alone = self.thread_count() == 1;
        self.with_cred(|cred| {
            let is_fresh = |keyring: *const bindings::key| {
                // SAFETY: RCU keeps the credentials, and they keep their keyrings.
                keyring.is_null() || unsafe { sys::pmig_keyring_is_fresh(keyring) }
            };
            let is_shared = !is_alone && !cred.process_keyring.is_null();
            is_shared || !is_fresh(cred.thread_keyring) || !is_fresh(cred.process_keyring)
        })
    }

    /// Returns the facts of the process that this task leads, except those of its threads and its mm.
    pub(crate) fn process_facts(&self) -> u64 {
        let raw = self.raw();
        let signal = self.signal();
        // SAFETY: The task is alive; the helper reads one word.
        let found = unsafe {
            [
                (facts::INIT, read_once!(raw, tgid) == 1),
                (facts::VFORK_CHILD, self.is_vfork_child()),
                (facts::IO_URING, ring::has_work(self)),
                (facts::POSIX_TIMER, !timer::are_movable(self)),
                (
                    facts::EXITING,
                    read_once!(signal, flags) & bindings::SIGNAL_GROUP_EXIT != 0
                        || !read_once!(signal, core_state).is_null(),
                ),
                (facts::TERMINAL, !read_once!(signal, tty).is_null()),
                (facts::AMX, sys::pmig_process_may_amx(self.as_ptr())),
            ]
        };
        let mut all = 0;
        for (fact, is_true) in found {
            if is_true {
                all |= fact;
            }
        }
        all
    }
}

impl Task {
    /// Returns whether it is a `vfork` child that has not called `execve` yet, so that its parent is blocked.
    pub(crate) fn is_vfork_child(&self) -> bool {
        let raw = self.raw();
        // `vfork_done` is set just before the child first runs, when it is already visible (kernel_clone(),
        // kernel/fork.c).
        let (state, vfork_done) = (read_once!(raw, __state), read_once!(raw, vfork_done));
        state & bindings::TASK_NEW != 0 || !vfork_done.is_null()
    }
}
