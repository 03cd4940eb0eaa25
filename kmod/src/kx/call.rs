// SPDX-License-Identifier: GPL-2.0

//! The system call that the current task is in or is returning from.

use crate::kx::restart;
use crate::kx::seccomp;
use crate::kx::task::Task;
use crate::sys;
use core::mem::MaybeUninit;
use kernel::bindings;

/// The current task's saved user registers.
pub(super) fn registers() -> &'static mut bindings::pt_regs {
    // SAFETY: They are the task's own; no other reference to them lives while this one does.
    unsafe { &mut *sys::pmig_task_pt_regs(bindings::get_current()) }
}

/// Returns the saved user registers of `task` if it is in the middle of the system call `number`.
///
/// Only a hint, unless the task is frozen: it may free its stack at any time.
pub(super) fn peek_registers(task: &Task, number: u32) -> Option<bindings::pt_regs> {
    let mut copy = MaybeUninit::<bindings::pt_regs>::uninit();
    // SAFETY: `copy_from_kernel_nofault()` accepts any source address, and has filled `copy` if it returns 0.
    let regs = unsafe {
        let from = sys::pmig_task_pt_regs(task.as_ptr());
        let error = bindings::copy_from_kernel_nofault(
            copy.as_mut_ptr().cast(),
            from.cast(),
            size_of_val(&copy),
        );
        (error == 0).then(|| copy.assume_init())?
    };
    let is_unanswered = regs.ax as i64 == -i64::from(bindings::ENOSYS);
    (is_unanswered && regs.orig_ax == number as usize).then_some(regs)
}

/// Restart the system call unless a signal handler runs (include/linux/errno.h).
const ERESTARTNOHAND: i64 = 514;
/// Continue through `restart_syscall()` unless a signal handler runs.
pub(super) const ERESTART_RESTARTBLOCK: i64 = 516;

/// Makes a system call restart if the freeze interrupted it and the kernel would return `EINTR`, or if the task's
/// seccomp filters forbid `restart_syscall()`. Returns whether it did so.
///
/// `ERESTARTNOHAND` becomes `EINTR` again if a signal handler is about to run (arch/x86/kernel/signal.c).
pub(super) fn restart() -> bool {
    let is_one = is_interrupted();
    if is_one {
        let regs = registers();
        regs.ax = (-ERESTARTNOHAND) as usize;
        // It was already restarted this way once, before the filter was installed.
        if regs.orig_ax == bindings::__NR_restart_syscall as usize {
            if let Some(call) = restart::original(regs) {
                regs.orig_ax = call as usize;
            }
        }
    }
    is_one
}

/// Returns whether the current task is about to restart its system call from the beginning.
pub(super) fn is_to_restart() -> bool {
    registers().ax as i64 == -ERESTARTNOHAND
}

/// Returns whether the current task is returning from a system call that [`restart`] applies to.
pub(super) fn is_interrupted() -> bool {
    const CALLS: [u32; 15] = [
        bindings::__NR_epoll_wait,
        bindings::__NR_epoll_pwait,
        bindings::__NR_epoll_pwait2,
        bindings::__NR_rt_sigtimedwait,
        bindings::__NR_semop,
        bindings::__NR_semtimedop,
        bindings::__NR_io_getevents,
        bindings::__NR_io_pgetevents,
        bindings::__NR_recvfrom,
        bindings::__NR_recvmsg,
        bindings::__NR_recvmmsg,
        bindings::__NR_sendto,
        bindings::__NR_sendmsg,
        bindings::__NR_accept,
        bindings::__NR_accept4,
    ];
    let regs = registers();
    let call = regs.orig_ax as i64;
    let interrupted = match regs.ax as i64 {
        answer if answer == -i64::from(bindings::EINTR) => true,
        // The only one that the kernel restarts by itself, and with its full timeout (fs/aio.c).
        answer if answer == -ERESTARTNOHAND => call == i64::from(bindings::__NR_io_pgetevents),
        // Outside a system call, `ax` may hold any value.
        answer => {
            return call >= 0 && answer == -ERESTART_RESTARTBLOCK && !seccomp::may_restart();
        }
    };
    interrupted && CALLS.iter().any(|number| i64::from(*number) == call)
}

/// Returns whether the current task is inside `exit` or `execve`. Both cancel io_uring requests first, and run task
/// work meanwhile (`io_uring_cancel_generic()`, io_uring/cancel.c).
pub(super) fn is_leaving() -> bool {
    const CALLS: [u32; 3] = [
        bindings::__NR_exit,
        bindings::__NR_execve,
        bindings::__NR_execveat,
    ];
    let regs = registers();
    let is_unanswered = regs.ax as i64 == -i64::from(bindings::ENOSYS);
    is_unanswered && CALLS.iter().any(|number| *number as usize == regs.orig_ax)
}
