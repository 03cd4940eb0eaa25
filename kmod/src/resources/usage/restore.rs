// SPDX-License-Identifier: GPL-2.0

//! Restores the resource usage counters of a process and its threads.

use crate::kx::netlink::Failure;
use crate::kx::prelude::*;
use crate::kx::usage;
use crate::resources::vessel::bad;
use crate::resources::vessel::malformed;
use crate::resources::vessel::Finder;
use pmig_core::validate;
use pmig_core::validate::Reason;
use pmig_wire::record::Record;
use pmig_wire::usage::ProcessUsage;
use pmig_wire::usage::ThreadUsage;
use pmig_wire::usage::Usage;

/// Fails if the CPU time of the whole process becomes too large: the kernel divides by the sum, which must not
/// overflow.
fn count(finder: &mut Finder<'_>, more: &Usage) -> Result<(), Failure> {
    let before = match finder.index.ticks {
        Some(ticks) => ticks,
        None => usage::ticks(&finder.parks.first().ok_or(ESRCH)?.hold()?),
    };
    let sum = before
        .saturating_add(more.user_time.get())
        .saturating_add(more.system_time.get());
    if sum > validate::LONGEST_TIME {
        return Err(bad(Reason::Usage));
    }
    finder.index.ticks = Some(sum);
    Ok(())
}

/// Restores the usage and the start time of a thread.
#[inline(never)]
pub(crate) fn restore_thread(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (all, _) = record
        .parse::<ThreadUsage>()
        .map_err(|_| malformed(record.kind))?;
    let ended = finder.ended(all.tid.get());
    validate::thread_usage(all, |tid| ended.is_some() || finder.has(tid)).map_err(bad)?;
    count(finder, &all.usage)?;
    match ended {
        None => usage::set_thread(&finder.find(all.tid.get())?.hold()?, all),
        Some(leader) => {
            let first = finder.parks.first().ok_or(ESRCH)?;
            usage::set_ended(&first.hold()?, &leader, all);
        }
    }
    Ok(())
}

/// Restores the usage of the process's exited threads and reaped children.
#[inline(never)]
pub(crate) fn restore_process(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (all, _) = record
        .parse::<ProcessUsage>()
        .map_err(|_| malformed(record.kind))?;
    validate::process_usage(all).map_err(bad)?;
    count(finder, &all.ended)?;
    let leader = finder.parks.first().ok_or(ESRCH)?;
    usage::set_process(&leader.hold()?, all);
    Ok(())
}
