// SPDX-License-Identifier: GPL-2.0
//! ptrace: tracees, their tracers and their ptrace-stops.

use crate::define::wire_enum;
use crate::define::wire_struct;
use crate::record::payload;
use crate::signal::SIGINFO_SIZE;
use zerocopy::little_endian::U32;

/// Attached by `PTRACE_SEIZE`. A bit of [`Trace::flags`].
pub const SEIZED: u32 = 1;
/// Stops at the next system call entry or exit (`PTRACE_SYSCALL`). A bit of [`Trace::flags`].
pub const SYSCALLS: u32 = 2;
/// The stop has been reported to the tracer. A bit of [`Trace::flags`].
pub const TOLD: u32 = 4;
/// It is in a system call whose entry the tracer has seen; the call is restarted without another entry stop. A bit of
/// [`Trace::flags`].
pub const AGAIN: u32 = 8;
/// The tracer's credentials have changed since it attached: an obstacle. A bit of [`Trace::flags`].
pub const OTHER_PRIVILEGES: u32 = 64;
/// It waits for `SIGCONT` like an untraced stopped thread (`PTRACE_LISTEN`). A bit of [`Trace::flags`].
pub const LISTENS: u32 = 128;
/// All bits of [`Trace::flags`].
pub const FLAGS: u32 = SEIZED | SYSCALLS | TOLD | AGAIN | OTHER_PRIVILEGES | LISTENS;

/// `PTRACE_O_TRACESECCOMP` of [`Trace::options`].
pub const OPTION_SECCOMP: u32 = 1 << 7;
/// `PTRACE_O_SUSPEND_SECCOMP` of [`Trace::options`].
pub const OPTION_SUSPEND_SECCOMP: u32 = 1 << 21;
/// All of [`Trace::options`]: from `PTRACE_O_TRACESYSGOOD` to `PTRACE_O_TRACESECCOMP`, `PTRACE_O_EXITKILL`,
/// `PTRACE_O_SUSPEND_SECCOMP`.
pub const OPTIONS: u32 = 0xff | 1 << 20 | OPTION_SUSPEND_SECCOMP;

wire_enum! {
    /// The ptrace-stop of a thread. Wire values are stable; 0 is invalid.
    pub enum Stop: u32 {
        /// Not stopped.
        Running = 1,
        /// Syscall-enter-stop.
        Entry = 2,
        /// Syscall-exit-stop.
        Exit = 3,
        /// Signal-delivery-stop: see [`Trace::siginfo`].
        Signal = 4,
        /// In or about to enter a stop that cannot be restored: a `PTRACE_EVENT` stop (`fork`, `exec` …).
        Other = 5,
        /// Group-stop, or the stop of `PTRACE_INTERRUPT`.
        Trap = 6,
        /// `PTRACE_EVENT_SECCOMP` stop.
        Seccomp = 7,
    }
}

wire_struct! {
    /// A thread that another process of the stream traces.
    #[doc(alias = "ptrace")]
    pub struct Trace, size = 72 {
        /// The thread.
        pub tid: U32,
        /// TID of its tracer.
        pub tracer: U32,
        /// `PTRACE_O_*`.
        pub options: U32,
        /// [`SEIZED`], [`SYSCALLS`], [`TOLD`], [`AGAIN`], [`OTHER_PRIVILEGES`], [`LISTENS`].
        pub flags: U32,
        /// A [`Stop`].
        pub stop: U32,
        /// Zero.
        pub reserved: U32,
        /// The signal, for [`Stop::Signal`]; zero otherwise.
        pub siginfo: [u8; SIGINFO_SIZE],
    }
}
payload!(Trace, Trace, reserved = reserved);
