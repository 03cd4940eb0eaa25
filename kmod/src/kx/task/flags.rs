// SPDX-License-Identifier: GPL-2.0

//! The atomic flag words of a task.

use super::Task;
use crate::kx::live::read_once;
use crate::sys;
use kernel::bindings;

/// One bit of a flag word.
#[derive(Clone, Copy)]
pub(in crate::kx) enum Flag {
    /// `TIF_*` in `thread_info::flags`.
    Thread(u32),
    /// `SYSCALL_WORK_BIT_*` in `thread_info::syscall_work`.
    SyscallWork(u32),
    /// `PFA_*` in `task_struct::atomic_flags`.
    Atomic(u32),
}

impl Flag {
    pub(in crate::kx) const NOTIFY_SIGNAL: Self = Self::Thread(bindings::TIF_NOTIFY_SIGNAL);
    pub(in crate::kx) const SECCOMP: Self =
        Self::SyscallWork(bindings::syscall_work_bit_SYSCALL_WORK_BIT_SECCOMP);
    pub(in crate::kx) const SYSCALL_TRACE: Self =
        Self::SyscallWork(bindings::syscall_work_bit_SYSCALL_WORK_BIT_SYSCALL_TRACE);
    pub(in crate::kx) const SYSCALL_EMU: Self =
        Self::SyscallWork(bindings::syscall_work_bit_SYSCALL_WORK_BIT_SYSCALL_EMU);
    pub(in crate::kx) const SYSCALL_EXIT_TRAP: Self =
        Self::SyscallWork(bindings::syscall_work_bit_SYSCALL_WORK_BIT_SYSCALL_EXIT_TRAP);
    pub(in crate::kx) const SYSCALL_USER_DISPATCH: Self =
        Self::SyscallWork(bindings::syscall_work_bit_SYSCALL_WORK_BIT_SYSCALL_USER_DISPATCH);
}

impl Task {
    /// Tests a flag.
    pub(in crate::kx) fn has_flag(&self, flag: Flag) -> bool {
        let raw = self.raw();
        let (word, bit) = match flag {
            Flag::Thread(bit) => (read_once!(raw, thread_info.flags), bit),
            Flag::SyscallWork(bit) => (read_once!(raw, thread_info.syscall_work), bit),
            Flag::Atomic(bit) => (read_once!(raw, atomic_flags), bit),
        };
        word.wrapping_shr(bit) & 1 != 0
    }

    /// Sets or clears a flag atomically. The task acts on it when it runs next.
    pub(in crate::kx) fn assign_flag(&self, flag: Flag, on: bool) {
        let task = self.as_ptr();
        // SAFETY: The reference keeps the task. The kernel changes these words only atomically, and the bit is within one.
        unsafe {
            let (word, bit) = match flag {
                Flag::Thread(bit) => (&raw mut (*task).thread_info.flags, bit),
                Flag::SyscallWork(bit) => (&raw mut (*task).thread_info.syscall_work, bit),
                Flag::Atomic(bit) => (&raw mut (*task).atomic_flags, bit),
            };
            let bit = (bit % usize::BITS) as usize;
            match on {
                true => sys::pmig_set_bit(bit, word),
                false => sys::pmig_clear_bit(bit, word),
            }
        }
    }
}
