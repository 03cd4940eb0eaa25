// SPDX-License-Identifier: GPL-2.0
//! Resource usage and start times of processes and threads.

use crate::record::payload;
use zerocopy::little_endian::I64;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;
use zerocopy_derive::FromBytes;
use zerocopy_derive::Immutable;
use zerocopy_derive::IntoBytes;
use zerocopy_derive::KnownLayout;
use zerocopy_derive::Unaligned;

/// Counters common to live threads, exited threads and children. Times are in nanoseconds.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
#[doc(alias = "rusage")]
pub struct Usage {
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

/// The last reported user and system time (`prev_cputime`). The kernel scales ticks to the measured run time and keeps
/// the result monotonic.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
#[doc(alias = "prev_cputime")]
pub struct Told {
    /// Nanoseconds.
    pub user_time: U64,
    /// Nanoseconds.
    pub system_time: U64,
}

/// As `/proc/PID/io`.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct Io {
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

/// The usage of a process's exited threads and children. Each live thread has a [`ThreadUsage`].
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct ProcessUsage {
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
const _: () = assert!(size_of::<ProcessUsage>() == 264);
payload!(ProcessUsage, ProcessUsage);

/// The usage of one thread.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct ThreadUsage {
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
const _: () = assert!(size_of::<ThreadUsage>() == 192);
payload!(ThreadUsage, ThreadUsage, reserved = reserved);
