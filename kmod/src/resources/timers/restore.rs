// SPDX-License-Identifier: GPL-2.0

//! Restores the timer state that no system call sets.

use crate::kx::netlink::Failure;
use crate::kx::prelude::*;
use crate::kx::timer;
use crate::resources::vessel::bad;
use crate::resources::vessel::malformed;
use crate::resources::vessel::Finder;
use pmig_core::validate;
use pmig_wire::record::Record;
use pmig_wire::timer::is_cpu_clock;
use pmig_wire::timer::IntervalTimer;
use pmig_wire::timer::PosixTimer;
use pmig_wire::timer::EXPIRED;

/// Sets the overrun count of a timer that the vessel has created, and the clock and expiry of a CPU timer.
#[inline(never)]
pub(crate) fn restore_timer(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (timer, _) = record
        .parse::<PosixTimer>()
        .map_err(|_| malformed(record.kind))?;
    let (id, overrun) = (timer.id.get(), timer.last_overrun.get());
    let leader = finder.parks.first().ok_or(ESRCH)?.hold()?;
    let missing = |errno| Failure::new(errno, format_args!("the vessel has no timer {id}"));
    timer::set_last_overrun(&leader, id, overrun).map_err(missing)?;
    if !is_cpu_clock(timer.clock.get()) {
        return Ok(());
    }
    validate::cpu_timer(timer).map_err(bad)?;
    // The kernel has cleared the expiry of a one-shot timer that has expired.
    let is_over = timer.flags.get() & EXPIRED != 0 && timer.interval.get() == 0;
    let expires = match is_over {
        true => 0,
        false => timer.expires.get().unsigned_abs(),
    };
    timer::set_cpu_timer(&leader, id, timer.clock.get(), expires).map_err(missing)
}

/// Sets the expiry of a CPU itimer that the vessel has armed.
#[inline(never)]
pub(crate) fn restore_interval_timer(
    finder: &mut Finder<'_>,
    record: &Record<'_>,
) -> Result<(), Failure> {
    let (timer, _) = record
        .parse::<IntervalTimer>()
        .map_err(|_| malformed(record.kind))?;
    let expires = validate::cpu_interval_timer(timer).map_err(bad)?;
    let which = timer.which.get();
    let leader = finder.parks.first().ok_or(ESRCH)?.hold()?;
    timer::set_cpu_interval_timer(&leader, which, expires).map_err(|errno| {
        Failure::new(
            errno,
            format_args!("the vessel has not set interval timer {which}"),
        )
    })
}
