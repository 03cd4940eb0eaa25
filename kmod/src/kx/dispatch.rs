// SPDX-License-Identifier: GPL-2.0

//! Syscall user dispatch (kernel/entry/syscall_user_dispatch.c).

use super::live::read_once;
use super::park::FrozenTask;
use super::task::Flag;
use super::task::Task;
use kernel::bindings;
use pmig_wire::thread::SyscallDispatch;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;

/// Returns the thread's syscall user dispatch configuration, if it is enabled.
pub(crate) fn get(task: &Task) -> Option<SyscallDispatch> {
    let is_on = task.has_flag(Flag::SYSCALL_USER_DISPATCH);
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
pub(crate) fn set(held: &FrozenTask<'_>, from: &SyscallDispatch) {
    // As `task_set_syscall_user_dispatch()`, with the range as that has stored it.
    let dispatch = bindings::syscall_user_dispatch {
        selector: from.selector.get() as *mut u8,
        offset: from.start.get() as usize,
        len: from.length.get() as usize,
        on_dispatch: false,
    };
    // SAFETY: The task is held, so it makes no system call.
    unsafe { (*held.task().as_ptr()).syscall_dispatch = dispatch };
    held.task().assign_flag(Flag::SYSCALL_USER_DISPATCH, true);
}
