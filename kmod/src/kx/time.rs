// SPDX-License-Identifier: GPL-2.0

//! The host's clocks, in nanoseconds.

use crate::sys;
use kernel::bindings;
use kernel::time::Msecs;

pub(crate) const NSEC_PER_USEC: i64 = 1000;
pub(crate) const NSEC_PER_SEC: i64 = 1_000_000_000;

/// `CLOCK_MONOTONIC`.
pub(crate) fn monotonic() -> i64 {
    // SAFETY: May be called anywhere.
    unsafe { bindings::ktime_get() }
}

/// `CLOCK_BOOTTIME`.
pub(crate) fn boottime() -> i64 {
    // SAFETY: May be called anywhere.
    unsafe { sys::pmig_ktime_get_boottime() }
}

/// `CLOCK_REALTIME`.
pub(crate) fn realtime() -> i64 {
    // SAFETY: May be called anywhere.
    unsafe { sys::pmig_ktime_get_real() }
}

/// This CPU's scheduler clock, which timestamps context switches.
pub(super) fn scheduler() -> u64 {
    // SAFETY: May be called anywhere.
    unsafe { sys::pmig_local_clock() }
}

/// A time budget shared by all waits for transient states, since a program can have very many that never end.
pub(crate) struct RetryBudget(i64);

impl RetryBudget {
    /// Creates a budget that ends `milliseconds` from now.
    pub(crate) fn of(milliseconds: Msecs) -> Self {
        let length = i64::from(milliseconds).saturating_mul(1_000_000);
        Self(monotonic().saturating_add(length))
    }

    /// Sleeps briefly. Returns false without sleeping if the budget is used up.
    pub(crate) fn wait(&self) -> bool {
        let is_left = monotonic() < self.0;
        if is_left {
            sleep(1);
        }
        is_left
    }
}

/// Sleeps for about `milliseconds`.
pub(crate) fn sleep(milliseconds: Msecs) {
    sleep_microseconds((milliseconds as usize).saturating_mul(1000));
}

/// Sleeps for about `microseconds`.
pub(crate) fn sleep_microseconds(microseconds: usize) {
    // SAFETY: The callers may sleep.
    unsafe { sys::pmig_fsleep(microseconds) };
}

/// Lets other tasks run, on a kernel that does not preempt. The caller must be allowed to sleep.
pub(crate) fn cond_resched() {
    // SAFETY: The callers may sleep.
    unsafe { sys::pmig_cond_resched() };
}
