// SPDX-License-Identifier: GPL-2.0

//! Restores the state of the source's AIO contexts into new ones.

use crate::kx::aio;
use crate::kx::mm::Mm;
use crate::kx::netlink::Failure;
use crate::kx::park::TaskRequest;
use crate::kx::prelude::*;
use crate::resources::vessel::bad;
use crate::resources::vessel::malformed;
use crate::resources::vessel::Finder;
use pmig_core::aio as judge;
use pmig_wire::aio::AioContext;
use pmig_wire::aio::AioEvents;
use pmig_wire::record::Record;

/// Sets the address of a context, and the size, head and tail of its ring.
#[inline(never)]
pub(crate) fn restore_context(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (one, _) = record
        .parse::<AioContext>()
        .map_err(|_| malformed(record.kind))?;
    judge::context(one).map_err(bad)?;
    let leader = finder.parks.first().ok_or(ESRCH)?;
    let task_request = TaskRequest::PlaceAio(*one);
    leader.run_in_task(task_request).map_err(|errno| {
        let address = one.address.get();
        Failure::new(
            errno,
            format_args!("the AIO ring at {address:#x} cannot be restored"),
        )
    })
}

/// Writes completion events into a ring.
#[inline(never)]
pub(crate) fn restore_events(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (piece, bytes) = record
        .parse::<AioEvents>()
        .map_err(|_| malformed(record.kind))?;
    judge::events(piece, bytes).map_err(bad)?;
    let leader = finder.parks.first().ok_or(ESRCH)?;
    let mm = Mm::of(leader.hold()?.task()).ok_or(ESRCH)?;
    let context = piece.context.get();
    aio::write(&mm, context, piece.first.get(), bytes)
        .map_err(|errno| Failure::new(errno, format_args!("AIO ring {context} is too small")))
}
