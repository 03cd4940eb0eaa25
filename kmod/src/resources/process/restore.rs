// SPDX-License-Identifier: GPL-2.0

//! Restores the dumpable mode, the job-control state and the exit statuses of zombie children.

use crate::kx::netlink::Failure;
use crate::kx::prelude::*;
use crate::kx::stop;
use crate::resources::vessel::bad;
use crate::resources::vessel::malformed;
use crate::resources::vessel::Finder;
use pmig_core::validate;
use pmig_wire::process::Process;
use pmig_wire::process::Zombie;
use pmig_wire::record::Record;

/// Sets the wait status of a zombie child of the vessel.
#[inline(never)]
pub(crate) fn restore_zombie(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (zombie, _) = record
        .parse::<Zombie>()
        .map_err(|_| malformed(record.kind))?;
    let status = validate::end_status(zombie).map_err(bad)?;
    let pid = zombie.pid.get();
    let leader = finder.parks.first().ok_or(ESRCH)?;
    let held = leader.hold()?;
    held.set_end_of_child(pid, status)
        .map_err(|errno| Failure::new(errno, format_args!("no zombie child {pid}")))
}

/// Restores the dumpable mode and the job-control state.
///
/// The vessel may become dumpable only once all vessels are frozen: whoever can write to its memory can write to the
/// system call lists of all of them.
#[inline(never)]
pub(crate) fn restore_process(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (process, _) = record
        .parse::<Process>()
        .map_err(|_| malformed(record.kind))?;
    let dumpable = validate::dumpable(process).map_err(bad)?;
    let how = validate::job_stop(process).map_err(bad)?;
    let leader = finder.parks.first().ok_or(ESRCH)?.hold()?;
    leader.set_dumpable(dumpable);
    if how == 0 {
        return Ok(());
    }
    stop::stop_at_thaw(&leader, how)
        .map_err(|errno| Failure::new(errno, format_args!("the vessel was killed")))
}
