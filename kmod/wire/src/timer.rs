// SPDX-License-Identifier: GPL-2.0
//! Interval timers (`setitimer(2)`) and POSIX timers (`timer_create(2)`).

use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::I64;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;

/// `ITIMER_REAL` of include/uapi/linux/time.h.
pub const ITIMER_REAL: u32 = 0;
/// `ITIMER_VIRTUAL`
pub const ITIMER_VIRTUAL: u32 = 1;
/// `ITIMER_PROF`
pub const ITIMER_PROF: u32 = 2;

wire_struct! {
    /// An armed interval timer.
    pub struct IntervalTimer, size = 24 {
        /// [`ITIMER_REAL`], [`ITIMER_VIRTUAL`], [`ITIMER_PROF`].
        pub which: U32,
        /// Zero.
        pub reserved: U32,
        /// Expiry in nanoseconds, possibly in the past. [`ITIMER_REAL`]: `CLOCK_MONOTONIC` in the view of the process. The
        /// others: the process's total tick-based CPU time, in user mode or ([`ITIMER_PROF`]) in both modes.
        pub expires: I64,
        /// The period, nanoseconds; 0 if it expires once.
        pub interval: U64,
    }
}
payload!(IntervalTimer, IntervalTimer, reserved = reserved);

/// [`PosixTimer::flags`]: a CPU-time timer has expired, and its signal is pending. For other timers the expiry shows
/// that.
pub const EXPIRED: u32 = 1;

/// Returns whether `clock` is a CPU-time clock in the kernel's encoding (`CPUCLOCK_*`, include/linux/posix-timers.h).
pub const fn is_cpu_clock(clock: u32) -> bool {
    clock >> 31 == 1 && clock & CPU_CLOCK_KIND != CPU_CLOCK_KIND
}

/// Mask for `CPUCLOCK_PROF`, `CPUCLOCK_VIRT` and `CPUCLOCK_SCHED`. With both bits set it is no CPU-time clock.
pub const CPU_CLOCK_KIND: u32 = 3;
/// The bit of a per-thread CPU-time clock.
pub const CPU_CLOCK_OF_THREAD: u32 = 4;

/// Returns the CPU-time clock of the thread or process `id`; 0 is the caller.
pub const fn cpu_clock(id: u32, kind: u32) -> u32 {
    !id << 3 | kind & (CPU_CLOCK_KIND | CPU_CLOCK_OF_THREAD)
}

/// Returns the ID of the thread or process that a CPU-time clock measures; 0 is the caller.
pub const fn cpu_clock_id(clock: u32) -> u32 {
    !((clock as i32 >> 3) as u32)
}

wire_struct! {
    /// A POSIX timer.
    pub struct PosixTimer, size = 64 {
        /// As `timer_t`.
        pub id: U32,
        /// As `clockid_t`; a CPU-time clock is in the kernel's encoding, which is negative.
        pub clock: U32,
        /// The clock of [`PosixTimer::expires`]: a relative `CLOCK_REALTIME` timer uses `CLOCK_MONOTONIC`.
        pub base: U32,
        /// As `sigev_notify`.
        pub notify: U32,
        /// As `sigev_signo`.
        pub signal: U32,
        /// The thread that the signal is for; 0 for the process.
        pub tid: U32,
        /// As `sigev_value`.
        pub value: U64,
        /// Expiry in nanoseconds, in the view of the process; in the past if its signal is still pending, 0 if disarmed.
        pub expires: I64,
        /// The period, nanoseconds; 0 if it expires once.
        pub interval: U64,
        /// `timer_getoverrun(2)` of the last signal.
        pub last_overrun: I64,
        /// The thread whose CPU time it measures; 0 for the process, and for other clocks.
        pub clock_tid: U32,
        /// [`EXPIRED`].
        pub flags: U32,
    }
}
payload!(PosixTimer, PosixTimer);
