// SPDX-License-Identifier: GPL-2.0

//! Captures the resource usage counters of a process and its threads.

use crate::freeze::Parks;
use crate::kx::prelude::*;
use crate::kx::usage;
use crate::resources::records::Records;

/// Captures the usage of a frozen process.
pub(crate) fn capture(records: &mut Records, parks: &Parks) -> Result {
    if let Some(first) = parks.first() {
        let held = first.hold()?;
        records.add(&usage::of_process(&held))?;
        if let Some(leader) = held.task().ended_leader() {
            records.add(&usage::of_ended(&held, &leader))?;
        }
    }
    for park in parks.iter() {
        records.add(&usage::of_thread(&park.hold()?))?;
    }
    Ok(())
}
