// SPDX-License-Identifier: GPL-2.0

//! The interval timers of `setitimer`.

use crate::kx::live::read_once;
use crate::kx::park::FrozenTask;
use crate::kx::prelude::*;
use crate::kx::signal::SiglockGuard;
use crate::kx::task::Task;
use kernel::bindings;
use pmig_wire::timer::IntervalTimer;

/// The index of a CPU-time interval timer in `signal_struct::it`.
fn cpu_index(which: u32) -> Option<usize> {
    match which {
        bindings::ITIMER_PROF => Some(bindings::CPUCLOCK_PROF as usize),
        bindings::ITIMER_VIRTUAL => Some(bindings::CPUCLOCK_VIRT as usize),
        _ => None,
    }
}

/// Sets the expiry of a CPU-time interval timer, which the vessel has armed with a distant one.
pub(crate) fn set_cpu_interval_timer(leader: &FrozenTask<'_>, which: u32, expires: u64) -> Result {
    let index = cpu_index(which).ok_or(EINVAL)?;
    let _siglock = SiglockGuard::lock(leader);
    // SAFETY: The task keeps its `signal`, and the siglock protects `it`, which has both indices.
    unsafe {
        let field = &raw mut (*leader.task().signal().as_ptr()).it[index].expires;
        if *field == 0 {
            return Err(ENOENT);
        }
        *field = expires;
    }
    Ok(())
}

/// The armed interval timers of the process of `leader`. Exact if it is frozen.
///
/// `ITIMER_REAL` expires by the host's `CLOCK_MONOTONIC`, the others by the CPU time of the process.
pub(crate) fn interval_timers(leader: &Task) -> [Option<IntervalTimer>; 3] {
    let signal = leader.signal();
    let record = |which: u32, expires: i64, interval: u64| IntervalTimer {
        which: which.into(),
        reserved: 0.into(),
        expires: expires.into(),
        interval: interval.into(),
    };
    let (interval, of_cpu) = (read_once!(signal, it_real_incr), read_once!(signal, it));
    // SAFETY: The task keeps its `signal`, and `hrtimer_active()` needs no lock.
    let is_active = unsafe { bindings::hrtimer_active(&raw const (*signal.as_ptr()).real_timer) };
    let real = (is_active || interval != 0).then(|| {
        let expires = read_once!(signal, real_timer.node.expires);
        record(bindings::ITIMER_REAL, expires, interval as u64)
    });
    let cpu = |which: u32| {
        let timer = of_cpu.get(cpu_index(which)?)?;
        (timer.expires != 0).then(|| record(which, timer.expires as i64, timer.incr))
    };
    [
        real,
        cpu(bindings::ITIMER_VIRTUAL),
        cpu(bindings::ITIMER_PROF),
    ]
}
