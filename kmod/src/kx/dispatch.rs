// SPDX-License-Identifier: GPL-2.0

//! Syscall user dispatch (kernel/entry/syscall_user_dispatch.c).

use super::live::read_once;
use super::park::Held;
use super::task::Task;
use crate::sys;
use pmig_wire::thread::SyscallDispatch;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;

/// Returns the thread's syscall user dispatch configuration, if it is enabled.
pub(crate) fn get(task: &Task) -> Option<SyscallDispatch> {
    // SAFETY: The task is alive; a bit is read.
    let is_on = unsafe { sys::pmig_task_dispatches_syscalls(task.as_ptr()) };
    let own = read_once!(task.raw(), syscall_dispatch);
    is_on.then(|| SyscallDispatch {
        tid: U32::new(task.own_tid()),
        reserved: U32::new(0),
        start: U64::new(own.offset as u64),
        length: U64::new(own.len as u64),
        selector: U64::new(own.selector as u64),
    })
}

/// Enables syscall user dispatch for a frozen thread. The record must have passed [`pmig_core::validate::dispatch`].
pub(crate) fn set(held: &Held<'_>, from: &SyscallDispatch) {
    let (start, length) = (from.start.get(), from.length.get());
    // SAFETY: The task is held, so it makes no system call.
    unsafe {
        sys::pmig_set_syscall_dispatch(held.task().as_ptr(), start, length, from.selector.get())
    };
}
