// SPDX-License-Identifier: GPL-2.0

//! Restores the user namespace. From then on the vessel has no capabilities outside it.

use crate::kx::netlink::Failure;
use crate::kx::prelude::*;
use crate::kx::task::Task;
use crate::kx::user;
use crate::resources::vessel::malformed;
use crate::resources::vessel::Finder;
use pmig_wire::namespace::UserNamespace;
use pmig_wire::record::Record;

/// Moves the threads that have the donor's real UID into the user namespace that the agent has created.
#[inline(never)]
pub(crate) fn restore_namespace(
    finder: &mut Finder<'_>,
    record: &Record<'_>,
) -> Result<(), Failure> {
    let (one, _) = record
        .parse::<UserNamespace>()
        .map_err(|_| malformed(record.kind))?;
    let pid = one.donor.get();
    let donor = Task::find(pid).ok_or(ESRCH)?;
    for park in finder.parks.iter() {
        user::enter(&park.hold()?, &donor).map_err(|errno| {
            Failure::new(
                errno,
                format_args!("cannot enter the user namespace of process {pid}"),
            )
        })?;
    }
    Ok(())
}
