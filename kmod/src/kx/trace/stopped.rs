// SPDX-License-Identifier: GPL-2.0

//! Acts on a tracee in a ptrace stop on behalf of its frozen tracer.
//!
//! Follows kernel/ptrace.c and `ptrace_stop()` of kernel/signal.c, which export nothing.

use super::status::word;
use super::TraceeProgress;
use crate::kx::base::atomic::Relaxed;
use crate::kx::live::read_once;
use crate::kx::seccomp;
use crate::kx::signal::Masks;
use crate::kx::signal::SiglockGuard;
use crate::kx::task::Flag;
use crate::kx::task::Task;
use core::ptr;
use kernel::bindings;
use pmig_wire::signal::SIGINFO_SIZE;

/// A task in a ptrace stop. While this lives not even `SIGKILL` ends the stop, only the exit of the tracer does
/// (`__ptrace_unlink()`); then most methods have no effect.
pub(crate) struct Stopped<'a>(&'a Task);

/// As `__fatal_signal_pending()`.
fn is_killed(task: &Task) -> bool {
    read_once!(task.raw(), pending.signal).sig[0] & (1 << (bindings::SIGKILL - 1)) != 0
}

impl<'a> Stopped<'a> {
    /// Holds the stop of a task, as `ptrace_freeze_traced()`; `None` if it is over. Its tracer must be frozen.
    pub(crate) fn hold(task: &'a Task) -> Option<Self> {
        {
            let guard = SiglockGuard::try_lock(task)?;
            if !task.is_trace_stopped() || is_killed(task) {
                return None;
            }
            guard.assign_jobctl(bindings::JOBCTL_PTRACE_FROZEN, true);
        }
        let stopped = Self(task);
        // Without its tracer it may run for as long as it likes.
        task.wait_off_cpu(|| task.is_trace_stopped());
        task.is_trace_stopped().then_some(stopped)
    }

    /// Returns the task.
    pub(crate) fn task(&self) -> &Task {
        self.0
    }

    /// Takes the siglock, without which the task cannot leave its stop; `None` if it has left.
    fn lock(&self) -> Option<SiglockGuard<'_>> {
        let guard = SiglockGuard::try_lock(self.0)?;
        (self.0.is_trace_stopped() && self.0.has_jobctl(bindings::JOBCTL_PTRACE_FROZEN))
            .then_some(guard)
    }

    /// Runs `body`, which must not sleep, while the task cannot leave its stop; `None` if it has left.
    pub(crate) fn while_held<T>(&self, body: impl FnOnce() -> T) -> Option<T> {
        let _guard = self.lock()?;
        Some(body())
    }

    /// Replaces the siginfo of the stop, unless `siginfo` is all zeros. With `is_told`, `wait` does not report the stop again.
    pub(crate) fn describe(&self, siginfo: &[u8; SIGINFO_SIZE], is_told: bool) {
        let Some(_guard) = self.lock() else { return };
        let task = self.0.as_ptr();
        // SAFETY: The siglock protects both members, and keeps the task in `ptrace_stop()`, whose caller owns `last_siginfo`.
        unsafe {
            let last = (*task).last_siginfo.cast::<[u8; SIGINFO_SIZE]>();
            if !last.is_null() && *siginfo != [0; SIGINFO_SIZE] {
                last.write(*siginfo);
                (*task).exit_code = word(siginfo, 0) as i32;
            }
            if is_told {
                (*task).exit_code = 0;
            }
        }
    }

    /// As `PTRACE_LISTEN`.
    pub(crate) fn listen(&self) {
        if let Some(guard) = self.lock() {
            guard.assign_jobctl(bindings::JOBCTL_LISTENING, true);
        }
    }

    /// Sets the signal masks.
    pub(crate) fn set_masks(&self, masks: Masks) {
        super::set_masks(self.0, masks);
    }

    /// Sets whether it stops at its next system call.
    pub(crate) fn set_syscalls(&self, on: bool) {
        self.0.assign_flag(Flag::SYSCALL_TRACE, on);
    }

    /// Keeps seccomp filters from seeing a dummy system call.
    pub(crate) fn suspend_filters(&self, tracee_progress: &TraceeProgress) {
        tracee_progress
            .filtered
            .store(self.0.has_flag(Flag::SECCOMP), Relaxed);
        self.0.assign_flag(Flag::SECCOMP, false);
    }

    /// Undoes [`Stopped::suspend_filters`].
    pub(crate) fn resume_filters(&self, tracee_progress: &TraceeProgress) {
        if tracee_progress.filtered.xchg(false, Relaxed) {
            self.0.assign_flag(Flag::SECCOMP, true);
        }
    }

    /// Undoes [`super::suspend_dispatch`].
    pub(crate) fn resume_dispatch(&self, tracee_progress: &TraceeProgress) {
        if tracee_progress.dispatches.xchg(false, Relaxed) {
            self.0.assign_flag(Flag::SYSCALL_USER_DISPATCH, true);
        }
    }

    /// Returns whether its seccomp filters answer `SECCOMP_RET_TRACE` for its system call.
    pub(crate) fn is_asked(&self) -> bool {
        seccomp::ask_tracer(self.0)
    }

    /// Resumes the task without a signal.
    pub(crate) fn resume(self) {
        self.release(true);
        core::mem::forget(self);
    }

    /// As `ptrace_unfreeze_traced()`, or with `resume` as `ptrace_resume()`.
    fn release(&self, resume: bool) {
        let Some(guard) = self.lock() else { return };
        guard.assign_jobctl(bindings::JOBCTL_PTRACE_FROZEN, false);
        if resume {
            // SAFETY: The siglock is held, and the task reads its `exit_code` only after it has woken.
            unsafe { (*self.0.as_ptr()).exit_code = 0 };
        }
        if resume || is_killed(self.0) {
            guard.assign_jobctl(bindings::JOBCTL_TRACED, false);
            let mut entry = bindings::wait_queue_entry {
                private: self.0.as_ptr().cast(),
                ..Default::default()
            };
            // SAFETY: It reads only `private`, and does what `wake_up_state()` does, which is not exported (kernel/sched/core.c).
            unsafe {
                bindings::default_wake_function(
                    &mut entry,
                    bindings::__TASK_TRACED,
                    0,
                    ptr::null_mut(),
                )
            };
        }
    }
}

impl Drop for Stopped<'_> {
    fn drop(&mut self) {
        self.release(false);
    }
}
