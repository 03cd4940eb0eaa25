// SPDX-License-Identifier: GPL-2.0
//! Restores POSIX timers and interval timers. A vessel blocks all signals, so those of expired timers stay pending.
//!
//! CPU-time timers are armed far in the future, because the vessel's CPU time is not the program's. The module sets
//! their real expiry together with the program's CPU time.

use crate::timers::clock;
use linux_raw_sys::prctl;
use pmig_compat::kernel_features::RESTORE_TIMER_IDS;
use pmig_host::error::VesselError;
use pmig_host::report::Report;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_sys::kernel::netlink::Netlink;
use pmig_sys::kernel::Device;
use pmig_sys::setns;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::event::CLOCK_MONOTONIC;
use pmig_wire::timer::cpu_clock;
use pmig_wire::timer::is_cpu_clock;
use pmig_wire::timer::IntervalTimer;
use pmig_wire::timer::PosixTimer;
use pmig_wire::timer::EXPIRED;
use pmig_wire::timer::ITIMER_REAL;
use std::io;

/// Maximum number of 1 ms waits for an expiration.
const ATTEMPTS: usize = 1000;
const MILLISECOND: u64 = 1_000_000;
/// A CPU time that no vessel reaches: about 30 years, in nanoseconds.
const FAR_FUTURE: i64 = 1_000_000_000_000_000_000;

pub(crate) fn check(tree: &Tree, report: &mut Report) {
    let chooses = |image: &Image| image.process.chooses_timer_ids != 0;
    RESTORE_TIMER_IDS.require(tree.processes.iter().any(chooses), report);
}

/// Returns whether [`set`] has anything to do.
pub fn are_needed(image: &Image) -> bool {
    !image.posix_timers.is_empty()
        || !image.interval_timers.is_empty()
        || image.process.chooses_timer_ids != 0
}

/// Creates and arms all timers.
pub fn set(vessel: &Vessel, tree: &Tree, image: &Image) -> Result<(), VesselError> {
    if !image.posix_timers.is_empty() {
        match (RESTORE_TIMER_IDS.is_here)().map_err(VesselError::agent("probe timer IDs"))? {
            true => make(vessel, tree, &image.posix_timers, true)?,
            false => make_in_order(vessel, tree, image.posix_timers.clone())?,
        }
    }
    for timer in &image.interval_timers {
        interval_timer(vessel, timer)?;
    }
    if image.process.chooses_timer_ids != 0 {
        let mut list = List::new();
        set_restore_ids(&mut list, 1);
        vessel.run(&list)?;
    }
    Ok(())
}

/// Turns `PR_TIMER_CREATE_RESTORE_IDS` on or off.
fn set_restore_ids(list: &mut List, on: u64) {
    const PR_TIMER_CREATE_RESTORE_IDS: u64 = prctl::PR_TIMER_CREATE_RESTORE_IDS as u64;
    let arguments = args![PR_TIMER_CREATE_RESTORE_IDS, on, 0, 0, 0];
    list.call(
        "set PR_TIMER_CREATE_RESTORE_IDS",
        libc::SYS_prctl,
        arguments,
    );
}

/// Returns the clock ID for creating a timer. A CPU clock refers to the thread `tid` or to the vessel's own process.
fn clock_of(timer: &PosixTimer, tid: u32) -> u32 {
    match timer.clock.get() {
        clock if is_cpu_clock(clock) => cpu_clock(tid, clock),
        clock => clock,
    }
}

/// Returns the flags and expiry for `timer_settime`.
fn setting(timer: &PosixTimer, now: i64) -> (libc::c_int, i64) {
    let expires = timer.expires.get();
    let is_relative = timer.base.get() != timer.clock.get();
    if is_cpu_clock(timer.clock.get()) {
        match timer.flags.get() & EXPIRED != 0 {
            true => (libc::TIMER_ABSTIME, 1),
            false => (libc::TIMER_ABSTIME, FAR_FUTURE),
        }
    } else if is_relative {
        (0, expires.saturating_sub(now).max(1))
    } else {
        (libc::TIMER_ABSTIME, expires)
    }
}

/// Without `PR_TIMER_CREATE_RESTORE_IDS` the kernel counts, and the module says where each run of IDs begins.
fn make_in_order(
    vessel: &Vessel,
    tree: &Tree,
    mut timers: Vec<PosixTimer>,
) -> Result<(), VesselError> {
    let failed = VesselError::agent("choose the ID of a timer");
    let mut kernel = setns::outside(|| Netlink.open().map_err(io::Error::other)).map_err(failed)?;
    timers.sort_by_key(|one| one.id.get());
    for run in timers.chunk_by(|one, next| one.id.get().checked_add(1) == Some(next.id.get())) {
        let chosen = kernel.next_timer_id(vessel.pid(), run[0].id.get());
        chosen
            .map_err(io::Error::other)
            .map_err(VesselError::agent("choose the ID of a timer"))?;
        make(vessel, tree, run, false)?;
    }
    Ok(())
}

fn make(
    vessel: &Vessel,
    tree: &Tree,
    timers: &[PosixTimer],
    chooses_ids: bool,
) -> Result<(), VesselError> {
    timers
        .chunks(4096)
        .try_for_each(|some| make_some(vessel, tree, some, chooses_ids))
}

/// Creates POSIX timers with their original IDs and arms them. An expired one fires again at once, which requeues its
/// signal and counts its overruns.
fn make_some(
    vessel: &Vessel,
    tree: &Tree,
    timers: &[PosixTimer],
    chooses_ids: bool,
) -> Result<(), VesselError> {
    let now = clock::now(vessel, CLOCK_MONOTONIC)?;
    let mut list = List::new();
    if chooses_ids {
        set_restore_ids(&mut list, 1);
    }
    for timer in timers {
        let id = timer.id.get();
        let signal = u64::from(timer.signal.get());
        let notify = u64::from(timer.notify.get());
        // struct sigevent: value, signal and kind, thread; 64 bytes.
        let event = [
            timer.value.get(),
            signal | notify << 32,
            vessel.name_of(tree, timer.tid.get())?.into(),
            0,
            0,
            0,
            0,
            0,
        ];
        let event = list.words(&event);
        let number = list.data(&id.to_le_bytes());
        let tid = vessel.name_of(tree, timer.clock_tid.get())?;
        let arguments = args![clock_of(timer, tid), event, number];
        let what = format!("create timer {id}");
        list.call(what, libc::SYS_timer_create, arguments);
        if timer.expires.get() == 0 {
            continue;
        }
        let (how, value) = setting(timer, now);
        let interval = i64::try_from(timer.interval.get()).unwrap_or(i64::MAX);
        let setting = list.words(&clock::itimerspec(interval, value));
        let what = format!("set timer {id}");
        list.call(what, libc::SYS_timer_settime, args![id, how, setting, 0]);
    }
    if chooses_ids {
        set_restore_ids(&mut list, 0);
    }
    vessel.run(&list)?;
    Ok(())
}

fn interval_timer(vessel: &Vessel, timer: &IntervalTimer) -> Result<(), VesselError> {
    let interval = i64::try_from(timer.interval.get()).unwrap_or(i64::MAX);
    let expires = timer.expires.get();
    if timer.which.get() != ITIMER_REAL {
        return start(vessel, timer, interval, FAR_FUTURE);
    }
    let now = clock::now(vessel, CLOCK_MONOTONIC)?;
    if expires > now {
        return start(vessel, timer, interval, expires - now);
    }
    expire(vessel, timer)?;
    if interval == 0 {
        return Ok(());
    }
    // The kernel would rearm it for the next multiple of the period when the signal is dequeued; this is equivalent.
    let now = clock::now(vessel, CLOCK_MONOTONIC)?;
    let passed = (now - expires) / interval + 1;
    let next = expires.saturating_add(passed.saturating_mul(interval));
    start(vessel, timer, interval, next - now)
}

fn start(
    vessel: &Vessel,
    timer: &IntervalTimer,
    interval: i64,
    value: i64,
) -> Result<(), VesselError> {
    let mut list = List::new();
    let setting = list.words(&clock::itimerval(interval, value.max(1)));
    let arguments = args![timer.which.get(), setting, 0];
    list.call("set an interval timer", libc::SYS_setitimer, arguments);
    vessel.run(&list)?;
    Ok(())
}

/// Makes the timer expire now, and waits for that.
fn expire(vessel: &Vessel, timer: &IntervalTimer) -> Result<(), VesselError> {
    start(vessel, timer, 0, 1)?;
    for _ in 0..ATTEMPTS {
        let mut list = List::new();
        let pause = list.words(&[0, MILLISECOND]);
        list.call("wait", libc::SYS_nanosleep, args![pause, 0]);
        let room = list.room(32);
        let arguments = args![timer.which.get(), room];
        list.call("read an interval timer", libc::SYS_getitimer, arguments);
        let answers = vessel.run(&list)?;
        let left = answers.bytes(room, 32).get(16..).unwrap_or_default();
        if clock::pair(left) == [0, 0] {
            return Ok(());
        }
    }
    let what = "wait for a timer to expire".to_owned();
    Err(VesselError::Timeout { what })
}

#[cfg(test)]
mod tests {
    use super::*;
    use zerocopy::FromZeros;

    fn timer(clock: i32, tid: u32, expires: i64, flags: u32) -> PosixTimer {
        let mut timer = PosixTimer::new_zeroed();
        timer.clock.set(clock as u32);
        timer.base = timer.clock;
        timer.clock_tid.set(tid);
        timer.expires.set(expires);
        timer.flags.set(flags);
        timer
    }

    #[test]
    fn timers_of_cpu_time_are_made_for_threads_and_processes_of_the_vessel() {
        // CLOCK_THREAD_CPUTIME_ID of thread 1234, however it was named.
        assert_eq!(clock_of(&timer(-2, 0, 0, 0), 1234) as i32, -9874);
        assert_eq!(clock_of(&timer(-9874, 0, 0, 0), 1234) as i32, -9874);
        // The process clock, by name and by number.
        assert_eq!(clock_of(&timer(-6, 0, 0, 0), 0) as i32, -6);
        assert_eq!(clock_of(&timer(!1234 << 3 | 2, 0, 0, 0), 0) as i32, -6);
        assert_eq!(clock_of(&timer(7, 0, 0, 0), 0), 7);
    }

    #[test]
    fn timers_of_cpu_time_do_not_expire_in_the_vessel_unless_they_have() {
        assert_eq!(setting(&timer(-6, 0, 5, 0), 100), (1, FAR_FUTURE));
        assert_eq!(setting(&timer(-6, 0, 5, EXPIRED), 100), (1, 1));
        assert_eq!(setting(&timer(1, 0, 5, 0), 100), (1, 5));
        let mut span = timer(0, 0, 105, 0);
        span.base.set(1);
        assert_eq!(setting(&span, 100), (0, 5));
    }
}
