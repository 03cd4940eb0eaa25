// SPDX-License-Identifier: GPL-2.0

//! Captures interval timers and POSIX timers.

use crate::kx::prelude::*;
use crate::kx::task::Task;
use crate::kx::timer;
use crate::resources::records::Records;
use kernel::bindings;

/// Captures the timers of a frozen process.
pub(crate) fn capture(records: &mut Records, leader: &Task) -> Result {
    let (monotonic, boottime) = leader.clock_offsets();
    for mut found in timer::interval_timers(leader).into_iter().flatten() {
        let offset = match found.which.get() {
            bindings::ITIMER_REAL => monotonic,
            _ => 0,
        };
        found
            .expires
            .set(found.expires.get().saturating_add(offset));
        records.add(&found)?;
    }
    for mut found in timer::posix_timers(leader)? {
        let offset = match found.base.get() {
            bindings::CLOCK_MONOTONIC => monotonic,
            bindings::CLOCK_BOOTTIME => boottime,
            _ => 0,
        };
        if found.expires.get() != 0 {
            found
                .expires
                .set(found.expires.get().saturating_add(offset));
        }
        records.add(&found)?;
    }
    Ok(())
}
