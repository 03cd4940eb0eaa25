// SPDX-License-Identifier: GPL-2.0

//! The user namespace. From here on the privileges of the vessel are worth nothing outside of it.

use super::garbled;
use super::Finder;
use crate::kx::netlink::Failure;
use crate::kx::task::Task;
use crate::kx::user;
use kernel::prelude::*;
use pmig_wire::namespace::UserNamespace;
use pmig_wire::record::Record;

/// Lets the threads of one user live in the user namespace that the agent has made.
#[inline(never)]
pub(super) fn restore_namespace(
    finder: &mut Finder<'_>,
    record: &Record<'_>,
) -> Result<(), Failure> {
    let (one, _) = record
        .parse::<UserNamespace>()
        .map_err(|_| garbled(record.kind))?;
    let pid = one.donor.get();
    let donor = Task::find(pid).ok_or(ESRCH)?;
    for park in finder.parks.iter() {
        user::enter(&park.hold()?, &donor).map_err(|errno| {
            Failure::new(
                errno,
                format_args!("process {pid} is in no user namespace to enter"),
            )
        })?;
    }
    Ok(())
}
