// SPDX-License-Identifier: GPL-2.0

//! Restores login UIDs and audit sessions. The agent sets each on a donor thread of its own, and the module only copies
//! it.

use crate::kx::audit;
use crate::kx::netlink::Failure;
use crate::kx::prelude::*;
use crate::kx::task::Task;
use crate::resources::vessel::malformed;
use crate::resources::vessel::Finder;
use pmig_wire::membership::Login;
use pmig_wire::record::Record;

/// Restores the login UID and audit session of a thread or a zombie.
#[inline(never)]
pub(crate) fn restore_login(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (one, _) = record
        .parse::<Login>()
        .map_err(|_| malformed(record.kind))?;
    let donor = Task::find(one.donor.get()).ok_or(ESRCH)?;
    finder.with_still((one.tid.get(), one.exited.get()), |task| {
        audit::inherit(task, &donor)
    })
}
