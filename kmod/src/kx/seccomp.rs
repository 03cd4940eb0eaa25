// SPDX-License-Identifier: GPL-2.0

//! The seccomp state of tasks (kernel/seccomp.c).
//!
//! A filter never changes once a task has it. Filters form a tree, each with a reference to its parent. Threads with a common
//! path share the objects, and `SECCOMP_FILTER_FLAG_TSYNC` compares their addresses. So a restored process gets one object for
//! each that it had.
//!
//! They are created here and not by `seccomp()` in the vessel, whose next system call would already be filtered.

mod cache;
mod filter;

use super::live::read_once;
use super::park::FrozenTask;
use super::signal::SiglockGuard;
use super::sync::SpinGuard;
use super::task::Flag;
use super::task::Task;
use crate::kx::compat;
use crate::kx::prelude::*;
use crate::sys;
use filter::Chain;
use kernel::bindings;

pub(crate) use filter::Filter;

const _: () = assert!(bindings::SECCOMP_ARCH_NATIVE == bindings::AUDIT_ARCH_X86_64);
const _: () = assert!(bindings::SECCOMP_ARCH_COMPAT == bindings::AUDIT_ARCH_I386);

/// The seccomp mode of a thread.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// `SECCOMP_MODE_DISABLED`
    Free,
    /// `SECCOMP_MODE_STRICT`
    Strict,
    /// `SECCOMP_MODE_FILTER`, with the address of the last filter.
    Filter(usize),
    /// `SECCOMP_MODE_DEAD`: a filter has killed it, and it is about to die.
    Dead,
}

/// Returns the mode of a thread. Exact for a frozen one.
pub(crate) fn mode(task: &Task) -> Mode {
    match read_once!(task.raw(), seccomp.mode) as u32 {
        bindings::SECCOMP_MODE_DISABLED => Mode::Free,
        bindings::SECCOMP_MODE_STRICT => Mode::Strict,
        bindings::SECCOMP_MODE_FILTER => {
            Mode::Filter(read_once!(task.raw(), seccomp.filter) as usize)
        }
        _ => Mode::Dead,
    }
}

/// Runs `body` under the siglock with the filters of a task that may run. False if it is not in `SECCOMP_MODE_FILTER`.
fn test_filters(task: &Task, body: impl FnOnce(Chain<'_>) -> bool) -> bool {
    let Some(_guard) = SiglockGuard::try_lock(task) else {
        return false;
    };
    matches!(mode(task), Mode::Filter(_))
        // SAFETY: A task gives up its filters under the siglock (`seccomp_filter_release()`).
        && body(unsafe { Chain::new(read_once!(task.raw(), seccomp.filter).cast()) })
}

/// Returns whether a filter of a task, which may run, has a listener for `SECCOMP_RET_USER_NOTIF`.
///
/// Such a filter cannot be moved. The file descriptors of the listener may be anywhere, `init_listener()` is only for new
/// filters, and pending notifications with their IDs are private to this kernel.
pub(crate) fn has_listener(task: &Task) -> bool {
    test_filters(task, |mut filters| filters.any(filter::has_listener))
}

/// Returns whether the filters of the current task allow `restart_syscall()`, which it makes unknowingly after an interrupted
/// `nanosleep()`, `poll()` or `futex()` (`arch_do_signal_or_restart()`, arch/x86/kernel/signal.c).
pub(super) fn may_restart() -> bool {
    // SAFETY: The current task keeps its filters; `SECCOMP_FILTER_FLAG_TSYNC` only adds descendants of them.
    let filters = unsafe {
        let seccomp = &raw const (*bindings::get_current()).seccomp;
        if (&raw const (*seccomp).mode).read_volatile() as u32 != bindings::SECCOMP_MODE_FILTER {
            return true;
        }
        Chain::new((&raw const (*seccomp).filter).read_volatile().cast())
    };
    let action = filters.run(&bindings::seccomp_data {
        nr: bindings::__NR_restart_syscall as i32,
        arch: bindings::SECCOMP_ARCH_NATIVE,
        ..Default::default()
    });
    matches!(
        action,
        bindings::SECCOMP_RET_ALLOW | bindings::SECCOMP_RET_LOG
    )
}

/// Returns whether the filters of a task ask its tracer about its system call or, if that was interrupted, about its restart,
/// as `__seccomp_permit_syscall()` would. False unless the task is in a ptrace stop or is the current one.
pub(super) fn ask_tracer(task: &Task) -> bool {
    const TRACE_SECCOMP: u32 = bindings::PTRACE_O_TRACESECCOMP << bindings::PT_OPT_FLAG_SHIFT;
    test_filters(task, |filters| {
        // Other tasks may run, or have given up their stack.
        let has_registers = task.is_current() || task.is_trace_stopped();
        let options =
            read_once!(task.raw(), ptrace) & (TRACE_SECCOMP | bindings::PT_SUSPEND_SECCOMP);
        if !has_registers || options != TRACE_SECCOMP {
            return false;
        }
        // SAFETY: The task is the current one, or the siglock keeps it in its stop.
        let regs = unsafe { sys::pmig_task_pt_regs(task.as_ptr()).read_volatile() };
        let nr = match regs.ax as i64 == -super::call::ERESTART_RESTARTBLOCK {
            true => bindings::__NR_restart_syscall as i32,
            false => regs.orig_ax as i32,
        };
        let action = filters.run(&bindings::seccomp_data {
            nr,
            arch: bindings::SECCOMP_ARCH_NATIVE,
            instruction_pointer: regs.ip as u64,
            args: [regs.di, regs.si, regs.dx, regs.r10, regs.r8, regs.r9].map(|word| word as u64),
        });
        action == bindings::SECCOMP_RET_TRACE
    })
}

/// Turns seccomp off for the current task, which is parked, and its future children.
pub(super) fn disable_current(task: &Task) {
    task.assign_flag(Flag::SECCOMP, false);
    // SAFETY: The current task has its `sighand_struct`, whose lock protects the mode and the filter
    // (`seccomp_filter_release()`). No filter runs while it is parked.
    let _filter = unsafe {
        let current = bindings::get_current();
        let seccomp = &raw mut (*current).seccomp;
        let _lock = SpinGuard::lock_irq(&raw mut (*(*current).sighand).siglock);
        (*seccomp).mode = bindings::SECCOMP_MODE_DISABLED as i32;
        sys::pmig_atomic_set(&raw mut (*seccomp).filter_count, 0);
        let filter = (&raw mut (*seccomp).filter).replace(core::ptr::null_mut());
        Filter::from_raw(filter.cast())
    };
}

/// Puts a parked thread into strict mode, or gives it filters. Fails with `EBUSY` if it has a mode already, other than
/// the filter of a view.
///
/// As `seccomp_assign_mode()` without its speculation mitigations, which [`super::settings`] restores.
pub(crate) fn assign(held: &FrozenTask<'_>, filter: Option<&Filter>) -> Result {
    let task = held.task();
    let has_view = Filter::of(held).is_some_and(|own| own.is_of_view());
    let guard = SiglockGuard::lock(held);
    if mode(task) != Mode::Free && !has_view {
        return Err(EBUSY);
    }
    let count = filter.map_or(0, |filter| filter.ancestry().count());
    let (mode, filter) = match filter {
        None => (bindings::SECCOMP_MODE_STRICT, core::ptr::null_mut()),
        Some(filter) => (bindings::SECCOMP_MODE_FILTER, filter.clone().into_raw()),
    };
    // SAFETY: The siglock is held and the task is parked, so it makes no system call. It takes over the reference, and gives
    // up that of its old filter, if it had one.
    let old = unsafe {
        let seccomp = &raw mut (*task.as_ptr()).seccomp;
        let old = (&raw mut (*seccomp).filter).replace(filter.cast());
        sys::pmig_atomic_set(&raw mut (*seccomp).filter_count, count as i32);
        (*seccomp).mode = mode as i32;
        Filter::from_raw(old.cast())
    };
    // The mode and the filter are visible before the flag.
    compat::smp_mb();
    task.assign_flag(Flag::SECCOMP, true);
    // The last reference frees the program, which is not done under a spinlock.
    drop(guard);
    drop(old);
    Ok(())
}
