// SPDX-License-Identifier: GPL-2.0

//! Who may look into a process, job control, and children that have ended.

use super::bad;
use super::garbled;
use super::Finder;
use crate::kx::netlink::Failure;
use crate::kx::stop;
use kernel::prelude::*;
use pmig_core::validate;
use pmig_wire::process::Process;
use pmig_wire::process::Zombie;
use pmig_wire::record::Record;

/// Gives a child of the vessel, which has ended, the status that its parent is to be told.
#[inline(never)]
pub(super) fn restore_zombie(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (zombie, _) = record.parse::<Zombie>().map_err(|_| garbled(record.kind))?;
    let status = validate::end_status(zombie).map_err(bad)?;
    let pid = zombie.pid.get();
    let leader = finder.parks.first().ok_or(ESRCH)?;
    let held = leader.hold()?;
    held.task()
        .set_end_of_child(pid, status)
        .map_err(|errno| Failure::new(errno, format_args!("no child {pid} has ended")))
}

/// Lets those look into the vessel who may look into its process, and stops it as that was stopped.
///
/// Not before it is frozen, and all others with it: who can write to its memory can write to the lists of all of them.
#[inline(never)]
pub(super) fn restore_process(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (process, _) = record
        .parse::<Process>()
        .map_err(|_| garbled(record.kind))?;
    let dumpable = validate::dumpable(process).map_err(bad)?;
    let how = validate::job_stop(process).map_err(bad)?;
    let leader = finder.parks.first().ok_or(ESRCH)?.hold()?;
    leader.task().set_dumpable(dumpable);
    if how == 0 {
        return Ok(());
    }
    stop::stop_at_thaw(&leader, how)
        .map_err(|errno| Failure::new(errno, format_args!("the vessel was killed")))
}
