// SPDX-License-Identifier: GPL-2.0

//! What the process and its threads have used.

use super::bad;
use super::garbled;
use super::Finder;
use crate::kx::netlink::Failure;
use crate::kx::usage;
use kernel::prelude::*;
use pmig_core::validate;
use pmig_core::validate::Reason;
use pmig_wire::record::Record;
use pmig_wire::usage::ProcessUsage;
use pmig_wire::usage::ThreadUsage;
use pmig_wire::usage::Usage;

/// Fails if the ticks of the whole process become more than can be: the kernel divides by their sum, which must not be
/// one that has overflowed.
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

/// Gives a thread what it has used, and since when.
#[inline(never)]
pub(super) fn restore_thread(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (all, _) = record
        .parse::<ThreadUsage>()
        .map_err(|_| garbled(record.kind))?;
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

/// Gives the process what its ended threads and its children have used.
#[inline(never)]
pub(super) fn restore_process(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (all, _) = record
        .parse::<ProcessUsage>()
        .map_err(|_| garbled(record.kind))?;
    validate::process_usage(all).map_err(bad)?;
    count(finder, &all.ended)?;
    let leader = finder.parks.first().ok_or(ESRCH)?;
    usage::set_process(&leader.hold()?, all);
    Ok(())
}
