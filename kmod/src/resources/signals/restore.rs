// SPDX-License-Identifier: GPL-2.0

//! Restores pending signals.

use crate::kx::netlink::Failure;
use crate::kx::prelude::*;
use crate::kx::signal;
use crate::kx::signal::Waiting;
use crate::resources::vessel::bad;
use crate::resources::vessel::malformed;
use crate::resources::vessel::Finder;
use pmig_core::validate;
use pmig_wire::record::Record;
use pmig_wire::signal::Pending;

/// Queues a pending signal.
#[inline(never)]
pub(crate) fn restore_pending(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (pending, _) = record
        .parse::<Pending>()
        .map_err(|_| malformed(record.kind))?;
    validate::pending(pending, |tid| finder.has(tid)).map_err(bad)?;
    let shared = pending.tid.get() == 0;
    let park = match shared {
        true => finder.parks.first().ok_or(ESRCH)?,
        false => finder.find(pending.tid.get())?,
    };
    signal::queue(
        &park.hold()?,
        &Waiting {
            shared,
            info: pending.siginfo,
        },
    )
    .map_err(|errno| Failure::new(errno, format_args!("a pending signal could not be queued")))
}
