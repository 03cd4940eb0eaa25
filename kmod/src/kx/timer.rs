// SPDX-License-Identifier: GPL-2.0

//! Interval timers and POSIX timers (kernel/time/itimer.c, kernel/time/posix-timers.c).

use super::live::read_once;
use super::park::Held;
use super::signal;
use super::task::Task;
use crate::sys;
use core::mem::MaybeUninit;
use core::ptr;
use kernel::bindings;
use kernel::prelude::*;
use kernel::sync::rcu;
use pmig_wire::timer::is_cpu_clock;

pub(crate) use crate::sys::pmig_posix_timer as PosixTimer;

/// An armed interval timer.
#[derive(Clone, Copy)]
pub(crate) struct IntervalTimer {
    /// `ITIMER_*`.
    pub(crate) which: u32,
    /// In nanoseconds: `CLOCK_MONOTONIC` for `ITIMER_REAL`, otherwise the process's tick-based CPU time.
    pub(crate) expires: i64,
    /// Nanoseconds.
    pub(crate) interval: i64,
}

/// Returns the index of a CPU itimer in `signal_struct::it`: `CPUCLOCK_PROF` is 0 and `CPUCLOCK_VIRT` is 1
/// (include/uapi/linux/time.h has neither).
fn cpu_index(which: u32) -> Option<u32> {
    match which {
        bindings::ITIMER_PROF => Some(0),
        bindings::ITIMER_VIRTUAL => Some(1),
        _ => None,
    }
}

/// Sets the expiry of a CPU itimer, which the vessel has armed for the far future.
pub(crate) fn set_cpu_interval_timer(leader: &Held<'_>, which: u32, expires: u64) -> Result {
    let index = cpu_index(which).ok_or(EINVAL)?;
    match signal::set_cpu_interval_timer(leader, index, expires) {
        true => Ok(()),
        false => Err(ENOENT),
    }
}

/// Returns the armed interval timers of the process that `leader` leads. Exact if it is frozen.
pub(crate) fn interval_timers(leader: &Task) -> [Option<IntervalTimer>; 3] {
    // SAFETY: `signal` lives as long as the task; single words are read.
    unsafe {
        let signal = leader.signal();
        let real_timer = &raw const (*signal.as_ptr()).real_timer;
        let (interval, of_cpu) = (read_once!(signal, it_real_incr), read_once!(signal, it));
        let is_set = sys::pmig_timer_active(real_timer) || interval != 0;
        let real = is_set.then(|| IntervalTimer {
            which: bindings::ITIMER_REAL,
            expires: sys::pmig_timer_expires(real_timer),
            interval,
        });
        let cpu = |which: u32| {
            let timer = of_cpu.get(cpu_index(which)? as usize);
            let timer = timer.filter(|timer| timer.expires != 0)?;
            Some(IntervalTimer {
                which,
                expires: timer.expires as i64,
                interval: timer.incr as i64,
            })
        };
        [
            real,
            cpu(bindings::ITIMER_VIRTUAL),
            cpu(bindings::ITIMER_PROF),
        ]
    }
}

/// Calls `body` with each POSIX timer of the process that `leader` leads, without sleeping.
fn each_posix_timer(leader: &Task, mut body: impl FnMut(PosixTimer)) {
    let _guard = rcu::read_lock();
    let mut timer = ptr::null_mut();
    loop {
        // SAFETY: RCU keeps the list and the timers; the task is referenced, and with it its `signal`. A task that has been
        // released has no timers.
        let read = unsafe {
            timer = sys::pmig_next_posix_timer(leader.as_ptr(), timer);
            if timer.is_null() || !sys::pmig_pid_alive(leader.as_ptr()) {
                return;
            }
            let mut read = MaybeUninit::<PosixTimer>::zeroed();
            sys::pmig_read_posix_timer(leader.as_ptr(), leader.level(), timer, read.as_mut_ptr())
                .then(|| read.assume_init())
        };
        if let Some(read) = read {
            body(read);
        }
    }
}

/// Returns whether a timer can be restored on another host.
fn is_movable(timer: &PosixTimer) -> bool {
    const CLOCKS: [u32; 4] = [
        bindings::CLOCK_REALTIME,
        bindings::CLOCK_MONOTONIC,
        bindings::CLOCK_BOOTTIME,
        bindings::CLOCK_TAI,
    ];
    let clock = timer.clock as u32;
    timer.movable && (is_cpu_clock(clock) || CLOCKS.contains(&clock))
}

/// Returns whether all POSIX timers of the process that `leader` leads can be restored on another host.
pub(crate) fn are_movable(leader: &Task) -> bool {
    let mut all = true;
    each_posix_timer(leader, |timer| all &= is_movable(&timer));
    all
}

/// All POSIX timers of the frozen process that `leader` leads.
pub(crate) fn posix_timers(leader: &Task) -> Result<KVVec<PosixTimer>> {
    // Nothing can be allocated while they are read.
    let mut count = 0usize;
    each_posix_timer(leader, |_| count = count.saturating_add(1));
    let mut timers = KVVec::with_capacity(count, GFP_KERNEL)?;
    each_posix_timer(leader, |timer| {
        // A frozen process creates no new timers.
        let _ = timers.push_within_capacity(timer);
    });
    Ok(timers)
}

/// Sets the value that `timer_getoverrun` returns for a timer.
pub(crate) fn set_last_overrun(leader: &Task, id: u32, overrun: i64) -> Result {
    let id = i32::try_from(id).map_err(|_| EINVAL)?;
    // SAFETY: The task is referenced; the helper takes the locks that it needs.
    match unsafe { sys::pmig_set_last_overrun(leader.as_ptr(), id, overrun) } {
        true => Ok(()),
        false => Err(ENOENT),
    }
}

/// Sets the clock of a CPU timer that the vessel has created, and its expiry unless that is 0.
pub(crate) fn set_cpu_timer(leader: &Held<'_>, id: u32, clock: u32, expires: u64) -> Result {
    let id = i32::try_from(id).map_err(|_| EINVAL)?;
    // SAFETY: The task is held, so it has its siglock; the helper takes the locks that it needs.
    match unsafe { sys::pmig_set_cpu_timer(leader.task().as_ptr(), id, clock as i32, expires) } {
        true => Ok(()),
        false => Err(ENOENT),
    }
}

/// Returns whether the process chooses its timer IDs (`PR_TIMER_CREATE_RESTORE_IDS`).
pub(crate) fn chooses_ids(leader: &Task) -> bool {
    // SAFETY: The task is referenced, and its `signal` lives as long; one word is read.
    unsafe { sys::pmig_process_chooses_timer_ids(leader.as_ptr()) }
}
