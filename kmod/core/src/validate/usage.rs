// SPDX-License-Identifier: GPL-2.0
//! Validation of resource usage and CPU-time timers.

use super::ensure;
use super::tid;
use super::Reason;
use pmig_wire::timer::is_cpu_clock;
use pmig_wire::timer::IntervalTimer;
use pmig_wire::timer::PosixTimer;
use pmig_wire::timer::CPU_CLOCK_OF_THREAD;
use pmig_wire::timer::EXPIRED;
use pmig_wire::timer::ITIMER_PROF;
use pmig_wire::timer::ITIMER_VIRTUAL;
use pmig_wire::usage::Io;
use pmig_wire::usage::ProcessUsage;
use pmig_wire::usage::ThreadUsage;
use pmig_wire::usage::Told;
use pmig_wire::usage::Usage;

/// Longer than any process runs, on all CPUs together: 146 years, nanoseconds.
pub const LONGEST_TIME: u64 = 1 << 62;
/// Upper bound for event counters.
const MAX_COUNT: u64 = 1 << 62;
/// Upper bound for page counts.
const MAX_PAGES: u64 = 1 << 52;

fn usage(all: &Usage) -> Result<(), Reason> {
    let times = [all.user_time, all.system_time, all.guest_time, all.run_time];
    let counts = [
        all.voluntary_switches,
        all.involuntary_switches,
        all.minor_faults,
        all.major_faults,
        all.blocks_in,
        all.blocks_out,
    ];
    ensure(
        times.iter().all(|time| time.get() <= LONGEST_TIME)
            && counts.iter().all(|count| count.get() <= MAX_COUNT),
        Reason::Usage,
    )
}

fn prev_cputime(all: &Told) -> Result<(), Reason> {
    let times = [all.user_time, all.system_time];
    ensure(
        times.iter().all(|time| time.get() <= LONGEST_TIME),
        Reason::Usage,
    )
}

fn io(all: &Io) -> Result<(), Reason> {
    let counts = [
        all.read,
        all.written,
        all.read_calls,
        all.write_calls,
        all.storage_read,
        all.storage_written,
        all.cancelled,
    ];
    ensure(
        counts.iter().all(|count| count.get() <= MAX_COUNT),
        Reason::Usage,
    )
}

/// Checks the usage of a thread. Start times are in the view of the process, so they cannot be negative.
pub fn thread_usage(record: &ThreadUsage, known: impl Fn(u32) -> bool) -> Result<(), Reason> {
    tid(record.tid.get(), known)?;
    usage(&record.usage)?;
    prev_cputime(&record.told)?;
    io(&record.io)?;
    let is_time = |time: i64| u64::try_from(time).is_ok_and(|time| time <= LONGEST_TIME);
    ensure(
        is_time(record.start.get())
            && is_time(record.start_boottime.get())
            && record.runs.get() <= MAX_COUNT
            && record.run_delay.get() <= LONGEST_TIME,
        Reason::Usage,
    )
}

/// Checks the usage of a process's exited threads and children.
pub fn process_usage(record: &ProcessUsage) -> Result<(), Reason> {
    usage(&record.ended)?;
    usage(&record.children)?;
    prev_cputime(&record.told)?;
    io(&record.io)?;
    let pages = [
        record.peak_before,
        record.peak_of_children,
        record.peak_resident,
        record.peak_mapped,
    ];
    ensure(
        pages.iter().all(|count| count.get() <= MAX_PAGES),
        Reason::Usage,
    )
}

/// Checks a POSIX timer on a CPU-time clock.
pub fn cpu_timer(record: &PosixTimer) -> Result<(), Reason> {
    let clock = record.clock.get();
    ensure(
        is_cpu_clock(clock)
            && record.flags.get() & !EXPIRED == 0
            && record.expires.get() >= 0
            && (clock & CPU_CLOCK_OF_THREAD != 0) == (record.clock_tid.get() != 0),
        Reason::CpuTimer,
    )
}

/// Checks a CPU-time interval timer. Returns its expiry.
pub fn cpu_interval_timer(record: &IntervalTimer) -> Result<u64, Reason> {
    let which = record.which.get();
    ensure(
        matches!(which, ITIMER_VIRTUAL | ITIMER_PROF),
        Reason::CpuTimer,
    )?;
    match u64::try_from(record.expires.get()) {
        Ok(expires) if expires > 0 => Ok(expires),
        _ => Err(Reason::CpuTimer),
    }
}
