// SPDX-License-Identifier: GPL-2.0
//! Resource usage and start times of processes and threads.

use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::I64;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;

wire_struct! {
    /// Counters common to live threads, exited threads and children. Times are in nanoseconds.
    #[doc(alias = "rusage")]
    pub struct Usage, size = 80 {
        /// `utime`, tick-based.
        pub user_time: U64,
        /// `stime`, tick-based.
        pub system_time: U64,
        /// `gtime`, tick-based; also part of the user time.
        pub guest_time: U64,
        /// Time on a CPU as the scheduler measures it; 0 for children.
        pub run_time: U64,
        /// Voluntary context switches.
        pub voluntary_switches: U64,
        /// Involuntary context switches.
        pub involuntary_switches: U64,
        /// Minor page faults.
        pub minor_faults: U64,
        /// Major page faults.
        pub major_faults: U64,
        /// Blocks of 512 bytes read; 0 for a thread, which has this in [`Io`].
        pub blocks_in: U64,
        /// Blocks of 512 bytes written, likewise.
        pub blocks_out: U64,
    }
}

wire_struct! {
    /// The last reported user and system time (`prev_cputime`). The kernel scales ticks to the measured run time and keeps
    /// the result monotonic.
    #[doc(alias = "prev_cputime")]
    pub struct Told, size = 16 {
        /// Nanoseconds.
        pub user_time: U64,
        /// Nanoseconds.
        pub system_time: U64,
    }
}

wire_struct! {
    /// As `/proc/PID/io`.
    pub struct Io, size = 56 {
        /// `rchar`
        pub read: U64,
        /// `wchar`
        pub written: U64,
        /// `syscr`
        pub read_calls: U64,
        /// `syscw`
        pub write_calls: U64,
        /// `read_bytes`
        pub storage_read: U64,
        /// `write_bytes`
        pub storage_written: U64,
        /// `cancelled_write_bytes`
        pub cancelled: U64,
    }
}

wire_struct! {
    /// The usage of a process's exited threads and children. Each live thread has a [`ThreadUsage`].
    pub struct ProcessUsage, size = 264 {
        /// Exited threads.
        pub ended: Usage,
        /// Reaped children and their descendants.
        pub children: Usage,
        /// Of the whole process.
        pub told: Told,
        /// Of exited threads and of children.
        pub io: Io,
        /// Peak RSS before the last `execve(2)`, pages.
        pub peak_before: U64,
        /// Peak RSS of any child, pages.
        pub peak_of_children: U64,
        /// Peak RSS (`VmHWM`), pages.
        pub peak_resident: U64,
        /// Peak virtual size (`VmPeak`), pages.
        pub peak_mapped: U64,
    }
}
payload!(ProcessUsage, ProcessUsage);

wire_struct! {
    /// The usage of one thread.
    pub struct ThreadUsage, size = 192 {
        /// TID of the thread.
        pub tid: U32,
        /// Zero.
        pub reserved: U32,
        /// Start time: `CLOCK_MONOTONIC` in the view of the process, nanoseconds.
        pub start: I64,
        /// The same by `CLOCK_BOOTTIME`.
        pub start_boottime: I64,
        /// Its counters.
        pub usage: Usage,
        /// Of this thread alone.
        pub told: Told,
        /// Of this thread alone.
        pub io: Io,
        /// Number of times it was scheduled on a CPU.
        pub runs: U64,
        /// Time spent on a run queue, nanoseconds.
        pub run_delay: U64,
    }
}
payload!(ThreadUsage, ThreadUsage, reserved = reserved);
