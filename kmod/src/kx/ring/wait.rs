// SPDX-License-Identifier: GPL-2.0

//! Tasks that wait in `io_uring_enter`. The wait runs task work in the middle of the call, so a freeze does not end it.

use super::task::handle_of;
use super::RingRef;
use crate::kx::call::peek_registers;
use crate::kx::call::registers;
use crate::kx::compat::ring::is_restricted;
use crate::kx::file::file_of;
use crate::kx::file::FileRef;
use crate::kx::live::read_once;
use crate::kx::park::FrozenTask;
use crate::kx::task::Task;
use crate::sys;
use crate::sys::btf;
use core::mem::offset_of;
use kernel::bindings;

const REGISTERED_RING: usize = sys::IORING_ENTER_REGISTERED_RING as usize;
/// `IORING_ENTER_NO_IOWAIT`, which 6.12 lacks.
const NO_IOWAIT: u32 = 1 << 7;

/// The registers of a task that sleeps in `io_uring_enter`. Only a hint, unless it is frozen.
fn sleeping_call(task: &Task) -> Option<bindings::pt_regs> {
    let is_running = read_once!(task.raw(), __state) == bindings::TASK_RUNNING;
    (!is_running).then(|| peek_registers(task, bindings::__NR_io_uring_enter))?
}

/// What such a call returns if a signal interrupts it. `None` if it cannot be restarted.
fn interrupted_result(task: &Task, regs: &bindings::pt_regs) -> Option<i64> {
    const RESTARTABLE: u32 = sys::IORING_ENTER_GETEVENTS
        | sys::IORING_ENTER_SQ_WAKEUP
        | sys::IORING_ENTER_SQ_WAIT
        | sys::IORING_ENTER_REGISTERED_RING
        | NO_IOWAIT
        | sys::IORING_ENTER_EXT_ARG
        | sys::IORING_ENTER_ABS_TIMER;
    if regs.r10 & !(RESTARTABLE as usize) != 0 || task.is_traced() {
        return None;
    }
    // The call waits only after it has submitted all of `to_submit`.
    Some(match regs.si as u32 {
        0 => -i64::from(bindings::ERESTARTNOHAND),
        submitted => submitted.into(),
    })
}

/// The result of the call of a frozen thread that waits for completions, if it resumes on another host.
pub(crate) fn answer_elsewhere(held: &FrozenTask<'_>) -> Option<i64> {
    interrupted_result(held.task(), &sleeping_call(held.task())?)
}

/// Whether a task has io_uring restrictions of its own, or is in an `io_uring_enter` that cannot be restarted.
pub(in crate::kx) fn is_bound(task: &Task) -> bool {
    is_restricted(task.raw())
        || sleeping_call(task).is_some_and(|regs| interrupted_result(task, &regs).is_none())
}

/// The ring that a thread waits on, if its call holds a reference to it.
pub(crate) fn waited_for(task: &Task) -> Option<FileRef> {
    let regs = sleeping_call(task).filter(|regs| regs.r10 & REGISTERED_RING == 0)?;
    file_of(task, u32::try_from(regs.di as i32).ok()?).ok()
}

/// Whether the current task is in the middle of `io_uring_enter`.
pub(in crate::kx) fn is_in_wait() -> bool {
    let regs = registers();
    let is_unanswered = regs.ax as i64 == -i64::from(bindings::ENOSYS);
    is_unanswered && regs.orig_ax == bindings::__NR_io_uring_enter as usize
}

/// The file that the call of `current`, the current task, names.
fn file_of_call(current: &Task) -> Option<FileRef> {
    let regs = registers();
    let number = u32::try_from(regs.di).ok()?;
    match regs.r10 & REGISTERED_RING {
        0 => file_of(current, number).ok(),
        // SAFETY: The task runs this, and not `execve`.
        _ => unsafe { handle_of(current, number) },
    }
}

/// The CQ tail that the call of `current`, the current task, waits for, if it has just begun or has found no completion yet.
pub(in crate::kx) fn awaited(current: &Task) -> Option<u32> {
    let file = file_of_call(current)?;
    let ring = RingRef::of(&file)?.0 .0;
    let min_complete = (registers().dx as u32).min(read_once!(ring, cq_entries));
    let source = read_once!(ring, rings).wrapping_byte_add(offset_of!(btf::io_rings, cq.head));
    let mut head = 0u32;
    // SAFETY: The copy survives a fault: another thread may free the queues (`io_register_resize_rings()`), in 6.18 without a grace
    // period. A wrong head matches no wait.
    let error = unsafe {
        bindings::copy_from_kernel_nofault((&raw mut head).cast(), source.cast(), size_of::<u32>())
    };
    (error == 0).then(|| head.wrapping_add(min_complete))
}

/// Times out the wait for the CQ tail `awaited` that `current`, the current task, is in the middle of.
///
/// As `io_cqring_timer_wakeup()` (io_uring/wait.c) does it: the wait checks `hit_timeout` before it sleeps again.
pub(in crate::kx) fn end_wait(current: &Task, awaited: u32) {
    let file = file_of_call(current);
    let Some(ring) = file.as_ref().filter(|file| RingRef::of(file).is_some()) else {
        return;
    };
    // The wait is further up on the stack than any local variable here.
    let Some(wait) = find_wait_queue(ring, (&raw const file).addr()) else {
        return;
    };
    // SAFETY: `wait` is on the stack of the current task.
    unsafe {
        if sys::pmig_read_once_nocheck((&raw const (*wait).cq_tail).cast()) as u32 == awaited {
            (&raw mut (*wait).hit_timeout).write_volatile(1);
        }
    }
}

/// Searches the current task's stack from `start` upwards for the `io_wait_queue` of its wait on `ring`: nothing else leads to it.
///
/// The real one is always there, so a single match is the right one. If remains of earlier calls match too, this returns `None`
/// and the wait takes its full time. Not inlined, so that its own copies of the two addresses lie below `start`.
#[inline(never)]
fn find_wait_queue(ring: &FileRef, start: usize) -> Option<*mut btf::io_wait_queue> {
    const WORD: usize = size_of::<usize>();
    // `end_wait` reads it as the lower half of a word.
    const _: () = assert!(offset_of!(btf::io_wait_queue, cq_tail) % WORD == 0);
    let context = read_once!(ring.raw(), private_data) as usize;
    // SAFETY: The stack of the current task is mapped from `start` up to its `pt_regs`. The reads bypass KASAN, because they cross
    // the redzones of other frames.
    unsafe {
        let current = bindings::get_current();
        let last = (sys::pmig_task_pt_regs(current) as usize)
            .checked_sub(size_of::<btf::io_wait_queue>())?;
        let candidates = (start & !(WORD - 1)..=last)
            .step_by(WORD)
            .map(|address| address as *mut btf::io_wait_queue);
        let mut matches = candidates.filter(|wait| {
            sys::pmig_read_once_nocheck((&raw const (**wait).wq.private).cast()) == current as usize
                && sys::pmig_read_once_nocheck((&raw const (**wait).ctx).cast()) == context
        });
        let first = matches.next();
        first.filter(|_| matches.next().is_none())
    }
}
