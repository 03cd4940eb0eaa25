// SPDX-License-Identifier: GPL-2.0

//! A snapshot of the ptrace state of a task.

use crate::kx::live::read_once;
use crate::kx::signal::SiglockGuard;
use crate::kx::task::Flag;
use crate::kx::task::Task;
use kernel::bindings;
use pmig_wire::ptrace::Stop;
use pmig_wire::signal::SIGINFO_SIZE;

/// The ptrace state of a task, read under its siglock. What belongs to a ptrace stop is zero outside of one.
pub(super) struct Status {
    /// `PTRACE_O_*`
    pub(super) options: u32,
    /// What `wait` reports to the tracer; 0 once it has.
    pub(super) exit_code: i32,
    /// `PTRACE_GETEVENTMSG`
    message: usize,
    pub(super) siginfo: Option<[u8; SIGINFO_SIZE]>,
    pub(super) seized: bool,
    pub(super) stopped: bool,
    pub(super) listening: bool,
    /// A group stop or a ptrace trap is pending.
    pub(super) group_stop: bool,
    /// `PTRACE_SYSCALL`
    pub(super) syscalls: bool,
    /// `PTRACE_SYSEMU`
    pub(super) emulates: bool,
    /// `PTRACE_SINGLESTEP` or `PTRACE_SINGLEBLOCK`
    pub(super) steps: bool,
}

pub(super) fn word(siginfo: &[u8], at: usize) -> u32 {
    let bytes = siginfo.get(at..).and_then(<[u8]>::first_chunk::<4>);
    bytes.map_or(0, |bytes| u32::from_ne_bytes(*bytes))
}

impl Status {
    /// Returns `None` if the task has been released.
    pub(super) fn of(task: &Task) -> Option<Self> {
        let _guard = SiglockGuard::try_lock(task)?;
        let raw = task.raw();
        let ptrace = read_once!(raw, ptrace);
        let stopped = task.has_jobctl(bindings::JOBCTL_TRACED);
        let siginfo = read_once!(raw, last_siginfo).cast::<[u8; SIGINFO_SIZE]>();
        // SAFETY: The task clears `last_siginfo` under the siglock before it leaves `ptrace_stop()` (kernel/signal.c).
        let siginfo = unsafe { siginfo.as_ref() }.filter(|_| stopped).copied();
        Some(Self {
            options: (ptrace >> bindings::PT_OPT_FLAG_SHIFT) & bindings::PTRACE_O_MASK,
            exit_code: if stopped {
                read_once!(raw, exit_code)
            } else {
                0
            },
            message: if stopped {
                read_once!(raw, ptrace_message)
            } else {
                0
            },
            siginfo,
            seized: ptrace & bindings::PT_SEIZED != 0,
            stopped,
            listening: task.has_jobctl(bindings::JOBCTL_LISTENING),
            group_stop: task.has_jobctl(bindings::JOBCTL_STOP_PENDING | bindings::JOBCTL_TRAP_MASK),
            syscalls: task.has_flag(Flag::SYSCALL_TRACE),
            emulates: task.has_flag(Flag::SYSCALL_EMU),
            steps: task.has_flag(Flag::SYSCALL_EXIT_TRAP)
                || task.has_flag(Flag::Thread(bindings::TIF_SINGLESTEP))
                || task.has_flag(Flag::Thread(bindings::TIF_BLOCKSTEP)),
        })
    }

    /// Classifies the stop as `PTRACE_GET_SYSCALL_INFO` does (kernel/ptrace.c).
    pub(super) fn stop(&self) -> Stop {
        const SYSTEM_CALL: u32 = bindings::SIGTRAP | 0x80;
        const SECCOMP: u32 = bindings::SIGTRAP | bindings::PTRACE_EVENT_SECCOMP << 8;
        if !self.stopped {
            return Stop::Running;
        }
        let Some(siginfo) = &self.siginfo else {
            // Only the group stop of a task that was not seized has none.
            return Stop::Trap;
        };
        let (signal, code) = (word(siginfo, 0), word(siginfo, 8));
        match (signal, code, self.message) {
            (bindings::SIGTRAP, SYSTEM_CALL, 1) if !self.emulates => Stop::Entry,
            (bindings::SIGTRAP, SYSTEM_CALL, 2) => Stop::Exit,
            (bindings::SIGTRAP, SYSTEM_CALL | bindings::SIGTRAP, _) => Stop::Other,
            (bindings::SIGTRAP, SECCOMP, _) => Stop::Seccomp,
            (_, code, _) if code == signal | bindings::PTRACE_EVENT_STOP << 8 => Stop::Trap,
            // Events have their number above the signal.
            (_, 0x100..=0xffff, _) => Stop::Other,
            _ => Stop::Signal,
        }
    }

    /// Returns whether the tracer can tell syscall stops from signals.
    pub(super) fn has_sysgood(&self) -> bool {
        self.options & bindings::PTRACE_O_TRACESYSGOOD != 0
    }

    /// Returns whether the signal of the stop is `SIGTRAP`.
    pub(super) fn has_trap(&self) -> bool {
        self.siginfo
            .is_some_and(|siginfo| word(&siginfo, 0) == bindings::SIGTRAP)
    }
}
