// SPDX-License-Identifier: GPL-2.0

//! Signal state of a frozen task, read and written under its siglock.

mod lock;

use crate::kx::compat::container_of;
use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::kx::park::FrozenTask;
use crate::kx::prelude::*;
use crate::kx::task::Flag;
use crate::sys;
use core::mem::MaybeUninit;
use core::ptr::addr_of_mut;
use kernel::bindings;
use kernel::error::to_result;
use pmig_wire::signal::SIGINFO_SIZE;

pub(super) use lock::SiglockGuard;

const _: () = assert!(size_of::<bindings::kernel_siginfo>() == SIGINFO_SIZE);

/// Runs `body` if the task is in a job-control or ptrace stop. It can neither continue nor die meanwhile: both need the
/// siglock (`prepare_signal()` and `get_signal()`, kernel/signal.c; `ptrace_resume()`, kernel/ptrace.c).
pub(super) fn while_stopped<T>(held: &FrozenTask<'_>, body: impl FnOnce() -> T) -> Option<T> {
    let _guard = SiglockGuard::lock(held);
    held.task().is_halted().then(body)
}

/// Clears `TIF_NOTIFY_SIGNAL` of a task in a ptrace stop whose task works were all taken back, so that its next system
/// call is not interrupted. Call within [`while_stopped`].
pub(super) fn forget_works(held: &FrozenTask<'_>) {
    let task = held.task();
    if !task.is_trace_stopped() {
        return;
    }
    let mut next = read_once!(task.raw(), task_works);
    // SAFETY: Only the task itself runs and frees its works, and the siglock keeps it in its stop.
    while let Some(work) = unsafe { Live::from_ptr(next) } {
        // A work that was taken back only frees itself.
        if read_once!(work, func).map(|func| func as usize) != Some(bindings::kfree as usize) {
            return;
        }
        next = read_once!(work, next);
    }
    task.assign_flag(Flag::NOTIFY_SIGNAL, false);
}

/// A signal action.
#[derive(Clone, Copy, Default)]
pub(crate) struct Action {
    pub(crate) handler: u64,
    pub(crate) flags: u64,
    pub(crate) restorer: u64,
    pub(crate) mask: u64,
}

/// The signal masks of a thread.
#[derive(Clone, Copy, Default)]
pub(crate) struct Masks {
    pub(crate) blocked: u64,
    pub(crate) saved: u64,
    /// Whether `saved` replaces `blocked` when the interrupted system call returns.
    pub(crate) restore: bool,
}

/// A pending signal.
#[derive(Clone, Copy)]
pub(crate) struct Waiting {
    pub(crate) shared: bool,
    pub(crate) info: [u8; SIGINFO_SIZE],
}

/// Returns the action for signal `number` (1 to 64) in the process of `held`.
pub(crate) fn action(held: &FrozenTask<'_>, number: u32) -> Result<Action> {
    let index = number.checked_sub(1).ok_or(EINVAL)? as usize;
    let task = held.task();
    let _guard = SiglockGuard::lock(held);
    // SAFETY: The siglock is held.
    let actions = unsafe { &(*read_once!(task.raw(), sighand)).action };
    let action = &actions.get(index).ok_or(EINVAL)?.sa;
    Ok(Action {
        handler: action
            .sa_handler
            .map_or(0, |handler| handler as usize as u64),
        flags: action.sa_flags as u64,
        restorer: action
            .sa_restorer
            .map_or(0, |restorer| restorer as usize as u64),
        mask: action.sa_mask.sig[0] as u64,
    })
}

/// The masks of a frozen thread.
pub(crate) fn masks(held: &FrozenTask<'_>) -> Masks {
    let task = held.task();
    let _guard = SiglockGuard::lock(held);
    Masks {
        blocked: read_once!(task.raw(), blocked).sig[0] as u64,
        saved: read_once!(task.raw(), saved_sigmask).sig[0] as u64,
        // SAFETY: The task is alive.
        restore: unsafe { sys::pmig_restore_sigmask(task.as_ptr()) },
    }
}

/// Sets the signal masks of a parked thread. It rechecks its pending signals on release.
pub(crate) fn set_masks(held: &FrozenTask<'_>, masks: Masks) {
    const KILL_AND_STOP: u64 = (1 << (bindings::SIGKILL - 1)) | (1 << (bindings::SIGSTOP - 1));
    let task = held.task();
    let _guard = SiglockGuard::lock(held);
    // SAFETY: The siglock is held and the task is parked; nobody else writes its masks.
    unsafe {
        let task = task.as_ptr();
        (*task).blocked.sig[0] = (masks.blocked & !KILL_AND_STOP) as usize;
        (*task).saved_sigmask.sig[0] = (masks.saved & !KILL_AND_STOP) as usize;
        sys::pmig_set_restore_sigmask(task, masks.restore);
    }
}

/// Appends the pending signals of a frozen thread in queue order, plus the shared ones if it is the first live thread.
pub(crate) fn waiting(held: &FrozenTask<'_>, found: &mut KVVec<Waiting>) -> Result {
    const MOST: usize = 4096;
    // Few threads have any, and the kernel clears what is allocated (`init_on_alloc`).
    let before = found.len();
    copy_waiting(held, found).or_else(|_| {
        found.truncate(before);
        found.reserve(MOST, GFP_KERNEL)?;
        copy_waiting(held, found)
    })
}

/// Like [`waiting`], but fails if `found` would have to grow.
fn copy_waiting(held: &FrozenTask<'_>, found: &mut KVVec<Waiting>) -> Result {
    let task = held.task();
    let room = found.capacity();
    let is_first = task.is_first_alive();
    let _guard = SiglockGuard::lock(held);
    // SAFETY: The siglock is held; both lists and their entries are stable under it.
    unsafe {
        let own = addr_of_mut!((*task.as_ptr()).pending.list);
        let shared = addr_of_mut!((*(*task.as_ptr()).signal).shared_pending.list);
        for (head, is_shared) in [(own, false), (shared, true)] {
            if is_shared && !is_first {
                continue;
            }
            let mut entry = (*head).next;
            while entry != head {
                let queue = container_of!(entry, bindings::sigqueue, list);
                if is_of_timer(queue) && !super::timer::outlives_its_setting(task, queue) {
                    // It belongs to its timer, which sends it again.
                    entry = (*entry).next;
                    continue;
                }
                let mut info = [0; SIGINFO_SIZE];
                core::ptr::copy_nonoverlapping(
                    core::ptr::addr_of!((*queue).info).cast::<u8>(),
                    info.as_mut_ptr(),
                    SIGINFO_SIZE,
                );
                if is_of_timer(queue) {
                    // The kernel clears `si_sys_private` only in a signal that a timer owns.
                    let fields = info.as_mut_ptr().cast::<bindings::kernel_siginfo>();
                    (&raw mut (*fields).__bindgen_anon_1._sifields._timer._sys_private)
                        .write_unaligned(0);
                }
                if found.len() >= room {
                    return Err(E2BIG);
                }
                found.push(
                    Waiting {
                        shared: is_shared,
                        info,
                    },
                    GFP_ATOMIC,
                )?;
                entry = (*entry).next;
            }
        }
    }
    Ok(())
}

/// Whether a queued signal is part of a POSIX timer.
///
/// # Safety
///
/// `queue` must be valid.
unsafe fn is_of_timer(queue: *const bindings::sigqueue) -> bool {
    // SAFETY: Guaranteed by the caller.
    unsafe { (*queue).flags & bindings::SIGQUEUE_PREALLOC as i32 != 0 }
}

/// Returns whether a queued signal comes from a timer of the process. Timers keep running during the freeze, and also
/// expire on the destination.
///
/// # Safety
///
/// `queue` must be valid.
unsafe fn is_from_timer(queue: *const bindings::sigqueue) -> bool {
    const SI_KERNEL: i32 = 0x80;
    // SAFETY: Guaranteed by the caller.
    unsafe {
        let info = &(*queue).info.__bindgen_anon_1;
        let is_alarm = info.si_signo == bindings::SIGALRM as i32 && info.si_code == SI_KERNEL;
        is_of_timer(queue) || is_alarm
    }
}

/// A summary of what others can change about frozen threads: pending signals, job-control stop and tracers. Pending
/// signals only accumulate during the freeze.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct SignalSummary {
    entries: usize,
    numbers: u64,
    stop: u32,
    /// A sum of the addresses of tracers.
    tracers: usize,
}

impl SignalSummary {
    /// Adds the state of this thread, plus that of its process if it is the first live thread.
    pub(crate) fn add(&mut self, held: &FrozenTask<'_>) {
        let task = held.task();
        let is_first = task.is_first_alive();
        let _guard = SiglockGuard::lock(held);
        if task.is_traced() {
            self.tracers = self
                .tracers
                .wrapping_add(read_once!(task.raw(), parent) as usize);
        }
        if is_first {
            self.stop = task.stop();
        }
        // SAFETY: The siglock is held; both lists and their entries are stable under it.
        unsafe {
            let own = addr_of_mut!((*task.as_ptr()).pending);
            let shared = addr_of_mut!((*(*task.as_ptr()).signal).shared_pending);
            for (pending, is_shared) in [(own, false), (shared, true)] {
                if is_shared && !is_first {
                    continue;
                }
                let mut numbers = (*pending).signal.sig[0] as u64;
                let head = addr_of_mut!((*pending).list);
                let mut entry = (*head).next;
                while entry != head {
                    let queue = container_of!(entry, bindings::sigqueue, list);
                    if is_from_timer(queue) {
                        let number = (*queue).info.__bindgen_anon_1.si_signo;
                        numbers &= !(1 << (number.saturating_sub(1) & 63));
                    } else {
                        self.entries = self.entries.saturating_add(1);
                    }
                    entry = (*entry).next;
                }
                self.numbers |= numbers;
            }
        }
    }
}

/// Returns the last queue entry that is not a timer's, since those arrive at any time; `list` itself if there is none.
///
/// # Safety
///
/// `list` must be the head of a queue whose siglock is held.
unsafe fn last_ordinary(list: *mut bindings::list_head) -> *mut bindings::list_head {
    // SAFETY: Guaranteed by the caller; the entries are stable under the lock.
    unsafe {
        let mut entry = (*list).prev;
        while entry != list && is_of_timer(container_of!(entry, bindings::sigqueue, list)) {
            entry = (*entry).prev;
        }
        entry
    }
}

/// Makes a signal pending for a parked thread that blocks all signals.
///
/// `send_sig_info` queues to the thread (kernel/signal.c), and may rewrite the sender's PID and UID, until 7.1 in its argument. So the
/// queued entry then gets its original siginfo back, and is moved to the shared queue if it is process-directed.
pub(crate) fn queue(held: &FrozenTask<'_>, signal: &Waiting) -> Result {
    let task = held.task();
    let mut info = MaybeUninit::<bindings::kernel_siginfo>::zeroed();
    // SAFETY: Plain bytes of the same size.
    let info = unsafe {
        core::ptr::copy_nonoverlapping(
            signal.info.as_ptr(),
            info.as_mut_ptr().cast::<u8>(),
            SIGINFO_SIZE,
        );
        info.assume_init()
    };
    let number = info.__bindgen_anon_1.si_signo;
    if !(1..=64).contains(&number) || number == bindings::SIGKILL as i32 {
        return Err(EINVAL);
    }
    // SAFETY: The task is alive and parked; the queue and the sets are only touched under the siglock.
    unsafe {
        let raw = task.as_ptr();
        let bit = 1usize << (number - 1);
        let list = addr_of_mut!((*raw).pending.list);
        let own_set = addr_of_mut!((*raw).pending.signal.sig[0]);
        let shared = addr_of_mut!((*(*raw).signal).shared_pending);
        let shared_set = addr_of_mut!((*shared).signal.sig[0]);
        let (before, own) = {
            let _guard = SiglockGuard::lock(held);
            if signal.shared && number < bindings::SIGRTMIN as i32 && *shared_set & bit != 0 {
                // A standard signal that is already pending is not queued twice.
                return Ok(());
            }
            let own = *own_set & bit;
            if signal.shared {
                // Otherwise a pending thread-directed signal would absorb this one.
                *own_set &= !bit;
            }
            (last_ordinary(list), own)
        };
        let sent = to_result(bindings::send_sig_info(number, &mut { info }, raw));
        let _guard = SiglockGuard::lock(held);
        let entry = last_ordinary(list);
        let is_queued = entry != before && entry != list;
        if is_queued {
            let queued = container_of!(entry, bindings::sigqueue, list);
            (*queued).info = info;
        }
        if signal.shared {
            if is_queued {
                sys::pmig_list_move_tail(entry, addr_of_mut!((*shared).list));
            }
            // No other bit is touched: `SIGKILL` has no queue entry, and its bit is what wakes a parked task.
            *shared_set |= *own_set & bit;
            *own_set = *own_set & !bit | own;
        }
        sent
    }
}
