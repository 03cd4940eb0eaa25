// SPDX-License-Identifier: GPL-2.0

//! Timers of a process that send signals (kernel/time/itimer.c, posix-timers.c and posix-cpu-timers.c).

mod interval;
mod posix;

use super::live::read_once;
use super::live::Live;
use super::park::FrozenTask;
use super::signal::SiglockGuard;
use crate::kx::base::rcu;
use crate::sys;
use kernel::bindings;

pub(crate) use interval::interval_timers;
pub(crate) use interval::set_cpu_interval_timer;
pub(crate) use posix::are_movable;
pub(crate) use posix::chooses_ids;
pub(super) use posix::outlives_its_setting;
pub(crate) use posix::posix_timers;
pub(crate) use posix::set_cpu_timer;
pub(crate) use posix::set_last_overrun;
pub(crate) use posix::set_next_id;
#[cfg(not(HAS_TIMER_STATUS))]
pub(super) use posix::HRTIMER_CLOCKS;

/// Makes the process-wide CPU timers of a frozen vessel count the CPU time that its threads were given, as
/// `thread_group_start_cputime()` does. The kernel checks them on the next tick.
pub(super) fn restart_cpu_timers(held: &FrozenTask<'_>) {
    let signal = held.task().signal();
    let _siglock = SiglockGuard::lock(held);
    if read_once!(signal, posix_cputimers.timers_active) == 0 {
        return;
    }
    let mut user = read_once!(signal, utime);
    let mut system = read_once!(signal, stime);
    let mut runtime = read_once!(signal, sum_sched_runtime);
    let _guard = rcu::read_lock();
    let mut next = read_once!(held.task().raw(), group_leader);
    // SAFETY: The siglock keeps the thread list, which begins with the leader, from changing.
    while let Some(thread) = unsafe { Live::from_ptr(next) } {
        user = user.wrapping_add(read_once!(thread, utime));
        system = system.wrapping_add(read_once!(thread, stime));
        runtime = runtime.wrapping_add(read_once!(thread, se.sum_exec_runtime));
        // SAFETY: The thread is on that list, and this is an RCU read-side section.
        next = unsafe { sys::pmig___next_thread(next) };
    }
    // SAFETY: The task keeps its `signal`. The sums are atomic, and the siglock protects the bases.
    unsafe {
        let sums = &raw mut (*signal.as_ptr()).cputimer.cputime_atomic;
        sys::pmig_atomic64_set(&raw mut (*sums).utime, user as i64);
        sys::pmig_atomic64_set(&raw mut (*sums).stime, system as i64);
        sys::pmig_atomic64_set(&raw mut (*sums).sum_exec_runtime, runtime as i64);
        for clock in 0..bindings::CPUCLOCK_MAX as usize {
            (*signal.as_ptr()).posix_cputimers.bases[clock].nextevt = 0;
        }
    }
}
