// SPDX-License-Identifier: GPL-2.0

//! Reads and writes the resource usage counters of frozen threads and processes.
//!
//! Only a thread itself writes its counters, so they are stable while it is off its CPU. Those of `signal_struct` are
//! protected by `stats_lock` (`__exit_signal()`, kernel/exit.c), under which both are summed (`thread_group_cputime()`,
//! kernel/sched/cputime.c).

use crate::kx::base::rcu;
use crate::kx::live::read_once;
use crate::kx::mm::Mm;
use crate::kx::park::FrozenTask;
use crate::kx::park::Park;
use crate::kx::prelude::*;
use crate::kx::ring;
use crate::kx::sync::RawSpinIrqGuard;
use crate::kx::task::Task;
use crate::kx::timer;
use crate::sys;
use kernel::bindings;
use pmig_wire::usage::Io;
use pmig_wire::usage::ProcessUsage;
use pmig_wire::usage::ThreadUsage;
use zerocopy::little_endian::U64;
use zerocopy::FromZeros;

/// Holds the `stats_lock` of a process while it lives.
struct StatsGuard<'a>(&'a Task);

impl<'a> StatsGuard<'a> {
    fn lock(held: &'a FrozenTask<'_>) -> Self {
        // SAFETY: The task is referenced, and its `signal` lives as long.
        unsafe { sys::pmig_lock_stats(held.task().as_ptr()) };
        Self(held.task())
    }
}

impl Drop for StatsGuard<'_> {
    fn drop(&mut self) {
        // SAFETY: Locked when the guard was created.
        unsafe { sys::pmig_unlock_stats(self.0.as_ptr()) };
    }
}

/// Returns the user and system time that were last reported (`cputime_adjust()`).
///
/// # Safety
///
/// `prev` is valid.
unsafe fn prev_cputime(prev: *mut bindings::prev_cputime) -> (u64, u64) {
    // SAFETY: By the safety requirement; the lock protects both times.
    unsafe {
        let _lock = RawSpinIrqGuard::lock(&raw mut (*prev).lock);
        ((*prev).utime, (*prev).stime)
    }
}

/// # Safety
///
/// `prev` is valid.
unsafe fn set_prev_cputime(prev: *mut bindings::prev_cputime, user: u64, system: u64) {
    // SAFETY: By the safety requirement; the lock protects both times.
    unsafe {
        let _lock = RawSpinIrqGuard::lock(&raw mut (*prev).lock);
        ((*prev).utime, (*prev).stime) = (user, system);
    }
}

/// Sets `sum_exec_runtime`, and shifts the scheduler's earlier readings of it along: only differences count.
///
/// # Safety
///
/// `task` is valid and off its CPU.
unsafe fn set_run_time(task: *mut bindings::task_struct, time: u64) {
    // SAFETY: By the safety requirement; the scheduler writes these only while the task runs.
    unsafe {
        let change = time.wrapping_sub((*task).se.sum_exec_runtime);
        let shift = |reading: *mut u64| *reading = (*reading).wrapping_add(change);
        shift(&raw mut (*task).se.sum_exec_runtime);
        shift(&raw mut (*task).se.prev_sum_exec_runtime);
        #[cfg(CONFIG_NUMA_BALANCING)]
        {
            shift(&raw mut (*task).node_stamp);
            shift(&raw mut (*task).last_sum_exec_runtime);
        }
    }
}

fn word(number: impl TryInto<u64>) -> U64 {
    U64::new(number.try_into().unwrap_or(u64::MAX))
}

fn io(from: &bindings::task_io_accounting) -> Io {
    Io {
        read: word(from.rchar),
        written: word(from.wchar),
        read_calls: word(from.syscr),
        write_calls: word(from.syscw),
        storage_read: word(from.read_bytes),
        storage_written: word(from.write_bytes),
        cancelled: word(from.cancelled_write_bytes),
    }
}

fn accounting(from: &Io) -> bindings::task_io_accounting {
    bindings::task_io_accounting {
        rchar: from.read.get(),
        wchar: from.written.get(),
        syscr: from.read_calls.get(),
        syscw: from.write_calls.get(),
        read_bytes: from.storage_read.get(),
        write_bytes: from.storage_written.get(),
        cancelled_write_bytes: from.cancelled.get(),
    }
}

/// Returns the usage of a frozen thread.
pub(crate) fn of_thread(held: &FrozenTask<'_>) -> ThreadUsage {
    of_ended(held, held.task())
}

/// Returns the usage of `task`, which is the frozen thread or its exited thread group leader.
pub(crate) fn of_ended(held: &FrozenTask<'_>, task: &Task) -> ThreadUsage {
    let raw = task.raw();
    // SAFETY: The reference keeps the task.
    let (user, system) = unsafe { prev_cputime(&raw mut (*task.as_ptr()).prev_cputime) };
    let (monotonic, boottime) = held.task().clock_offsets();
    let mut all = ThreadUsage::new_zeroed();
    all.tid.set(task.own_tid());
    // A start time before this host booted is negative in the host's view.
    all.start
        .set((read_once!(raw, start_time) as i64).wrapping_add(monotonic));
    all.start_boottime
        .set((read_once!(raw, start_boottime) as i64).wrapping_add(boottime));
    all.usage.user_time = word(read_once!(raw, utime));
    all.usage.system_time = word(read_once!(raw, stime));
    all.usage.guest_time = word(read_once!(raw, gtime));
    all.usage.run_time = word(read_once!(raw, se.sum_exec_runtime));
    all.usage.voluntary_switches = word(read_once!(raw, nvcsw));
    all.usage.involuntary_switches = word(read_once!(raw, nivcsw));
    all.usage.minor_faults = word(read_once!(raw, min_flt));
    all.usage.major_faults = word(read_once!(raw, maj_flt));
    all.told.user_time = word(user);
    all.told.system_time = word(system);
    all.io = io(&read_once!(raw, ioac));
    all.runs = word(read_once!(raw, sched_info.pcount));
    all.run_delay = word(read_once!(raw, sched_info.run_delay));
    all
}

/// Sets the usage of a parked thread. The record must have passed [`pmig_core::validate::thread_usage`].
pub(crate) fn set_thread(held: &FrozenTask<'_>, all: &ThreadUsage) {
    set_ended(held, held.task(), all);
}

/// Sets the usage of `task`, which is the parked thread or its exited thread group leader.
pub(crate) fn set_ended(held: &FrozenTask<'_>, task: &Task, all: &ThreadUsage) {
    let (monotonic, boottime) = held.task().clock_offsets();
    let _guard = StatsGuard::lock(held);
    let raw = task.as_ptr();
    // SAFETY: The task is referenced and off its CPU, so nobody else writes these. Readers expect them to change;
    // process-wide sums are computed under the lock that is held.
    unsafe {
        (*raw).start_time = all.start.get().wrapping_sub(monotonic) as u64;
        (*raw).start_boottime = all.start_boottime.get().wrapping_sub(boottime) as u64;
        (*raw).utime = all.usage.user_time.get();
        (*raw).stime = all.usage.system_time.get();
        (*raw).gtime = all.usage.guest_time.get();
        set_run_time(raw, all.usage.run_time.get());
        (*raw).nvcsw = all.usage.voluntary_switches.get() as usize;
        (*raw).nivcsw = all.usage.involuntary_switches.get() as usize;
        (*raw).min_flt = all.usage.minor_faults.get() as usize;
        (*raw).maj_flt = all.usage.major_faults.get() as usize;
        (*raw).ioac = accounting(&all.io);
        (*raw).sched_info.pcount = all.runs.get() as usize;
        (*raw).sched_info.run_delay = all.run_delay.get();
        let (user, system) = (all.told.user_time.get(), all.told.system_time.get());
        set_prev_cputime(&raw mut (*raw).prev_cputime, user, system);
    }
}

/// Returns the usage of the exited threads and reaped children of a frozen process.
pub(crate) fn of_process(leader: &FrozenTask<'_>) -> ProcessUsage {
    let task = leader.task();
    let mut all = ProcessUsage::new_zeroed();
    if let Some(mm) = Mm::of(task) {
        let (resident, mapped) = mm.peaks();
        all.peak_resident = word(resident);
        all.peak_mapped = word(mapped);
    }
    let _guard = StatsGuard::lock(leader);
    let signal = task.signal();
    // SAFETY: `signal` lives as long as the task.
    let (user, system) = unsafe { prev_cputime(&raw mut (*signal.as_ptr()).prev_cputime) };
    all.told.user_time = word(user);
    all.told.system_time = word(system);
    all.io = io(&read_once!(signal, ioac));
    all.peak_before = word(read_once!(signal, maxrss));
    all.peak_of_children = word(read_once!(signal, cmaxrss));
    let ended = &mut all.ended;
    ended.user_time = word(read_once!(signal, utime));
    ended.system_time = word(read_once!(signal, stime));
    ended.guest_time = word(read_once!(signal, gtime));
    ended.run_time = word(read_once!(signal, sum_sched_runtime));
    ended.voluntary_switches = word(read_once!(signal, nvcsw));
    ended.involuntary_switches = word(read_once!(signal, nivcsw));
    ended.minor_faults = word(read_once!(signal, min_flt));
    ended.major_faults = word(read_once!(signal, maj_flt));
    ended.blocks_in = word(read_once!(signal, inblock));
    ended.blocks_out = word(read_once!(signal, oublock));
    let children = &mut all.children;
    children.user_time = word(read_once!(signal, cutime));
    children.system_time = word(read_once!(signal, cstime));
    children.guest_time = word(read_once!(signal, cgtime));
    children.voluntary_switches = word(read_once!(signal, cnvcsw));
    children.involuntary_switches = word(read_once!(signal, cnivcsw));
    children.minor_faults = word(read_once!(signal, cmin_flt));
    children.major_faults = word(read_once!(signal, cmaj_flt));
    children.blocks_in = word(read_once!(signal, cinblock));
    children.blocks_out = word(read_once!(signal, coublock));
    add_workers(task, &mut all);
    all
}

fn add(sum: &mut U64, number: impl TryInto<u64>) {
    sum.set(sum.get().saturating_add(word(number).get()));
}

/// Counts io_uring workers as exited threads (`__exit_signal()`, kernel/exit.c): they do not migrate, and new ones
/// start on demand. The caller holds `stats_lock`.
fn add_workers(leader: &Task, all: &mut ProcessUsage) {
    const SECTOR: u64 = 512;
    let guard = rcu::read_lock();
    for worker in ring::workers(leader, &guard) {
        let ended = &mut all.ended;
        add(&mut ended.user_time, read_once!(worker, utime));
        add(&mut ended.system_time, read_once!(worker, stime));
        add(&mut ended.guest_time, read_once!(worker, gtime));
        add(&mut ended.run_time, read_once!(worker, se.sum_exec_runtime));
        add(&mut ended.voluntary_switches, read_once!(worker, nvcsw));
        add(&mut ended.involuntary_switches, read_once!(worker, nivcsw));
        add(&mut ended.minor_faults, read_once!(worker, min_flt));
        add(&mut ended.major_faults, read_once!(worker, maj_flt));
        add(
            &mut ended.blocks_in,
            read_once!(worker, ioac.read_bytes) / SECTOR,
        );
        add(
            &mut ended.blocks_out,
            read_once!(worker, ioac.write_bytes) / SECTOR,
        );
        let (sum, own) = (&mut all.io, io(&read_once!(worker, ioac)));
        add(&mut sum.read, own.read.get());
        add(&mut sum.written, own.written.get());
        add(&mut sum.read_calls, own.read_calls.get());
        add(&mut sum.write_calls, own.write_calls.get());
        add(&mut sum.storage_read, own.storage_read.get());
        add(&mut sum.storage_written, own.storage_written.get());
        add(&mut sum.cancelled, own.cancelled.get());
    }
}

/// Sets the usage of exited threads and reaped children in a frozen vessel. The record must have passed
/// [`pmig_core::validate::process_usage`].
pub(crate) fn set_process(leader: &FrozenTask<'_>, all: &ProcessUsage) {
    let task = leader.task();
    if let Some(mm) = Mm::of(task) {
        mm.set_peaks(leader, all.peak_resident.get(), all.peak_mapped.get());
    }
    let _guard = StatsGuard::lock(leader);
    let signal = task.signal().as_ptr();
    // SAFETY: `signal` lives as long as the task, and its counters are written under the lock.
    unsafe {
        (*signal).ioac = accounting(&all.io);
        (*signal).maxrss = all.peak_before.get() as usize;
        (*signal).cmaxrss = all.peak_of_children.get() as usize;
        let ended = &all.ended;
        (*signal).utime = ended.user_time.get();
        (*signal).stime = ended.system_time.get();
        (*signal).gtime = ended.guest_time.get();
        (*signal).sum_sched_runtime = ended.run_time.get();
        (*signal).nvcsw = ended.voluntary_switches.get() as usize;
        (*signal).nivcsw = ended.involuntary_switches.get() as usize;
        (*signal).min_flt = ended.minor_faults.get() as usize;
        (*signal).maj_flt = ended.major_faults.get() as usize;
        (*signal).inblock = ended.blocks_in.get() as usize;
        (*signal).oublock = ended.blocks_out.get() as usize;
        let children = &all.children;
        (*signal).cutime = children.user_time.get();
        (*signal).cstime = children.system_time.get();
        (*signal).cgtime = children.guest_time.get();
        (*signal).cnvcsw = children.voluntary_switches.get() as usize;
        (*signal).cnivcsw = children.involuntary_switches.get() as usize;
        (*signal).cmin_flt = children.minor_faults.get() as usize;
        (*signal).cmaj_flt = children.major_faults.get() as usize;
        (*signal).cinblock = children.blocks_in.get() as usize;
        (*signal).coublock = children.blocks_out.get() as usize;
        let (user, system) = (all.told.user_time.get(), all.told.system_time.get());
        set_prev_cputime(&raw mut (*signal).prev_cputime, user, system);
    }
}

/// Returns the tick-based CPU time of all threads of a frozen process, including exited ones.
pub(crate) fn ticks(leader: &FrozenTask<'_>) -> u64 {
    let task = leader.task();
    let _stats = StatsGuard::lock(leader);
    let guard = rcu::read_lock();
    let signal = task.signal();
    let ended = read_once!(signal, utime).saturating_add(read_once!(signal, stime));
    task.raw_threads(&guard).fold(ended, |sum, thread| {
        sum.saturating_add(read_once!(thread, utime))
            .saturating_add(read_once!(thread, stime))
    })
}

/// Runs `work` without charging it to the first thread of a frozen vessel. This is the last step before the release, so
/// it also restarts the CPU timers.
pub(crate) fn unaccounted(first: &Park, work: impl FnOnce() -> Result) -> Result {
    let (thread, process) = {
        let held = first.hold()?;
        (of_thread(&held), of_process(&held))
    };
    work()?;
    let held = first.hold()?;
    set_thread(&held, &thread);
    set_process(&held, &process);
    timer::restart_cpu_timers(&held);
    Ok(())
}
