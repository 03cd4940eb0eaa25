// SPDX-License-Identifier: GPL-2.0

//! io_uring: fresh rings go on where those of the source were.

use super::bad;
use super::garbled;
use super::Finder;
use crate::kx::netlink::Failure;
use crate::kx::ring;
use crate::kx::ring::Facts;
use crate::kx::ring::Group;
use crate::kx::ring::RingRef;
use kernel::prelude::*;
use pmig_core::ring as judge;
use pmig_wire::record::Record;
use pmig_wire::ring::state;
use pmig_wire::ring::Ring;
use pmig_wire::ring::RingCredentials;
use pmig_wire::ring::RingData;
use pmig_wire::ring::RingGroup;

/// Sets how far the kernel has come in a ring, what it allows, how it waits, and whose memory is charged.
#[inline(never)]
pub(super) fn restore_ring(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (one, _) = record.parse::<Ring>().map_err(|_| garbled(record.kind))?;
    let setup = judge::ring(one).map_err(bad)?;
    let fd = one.fd.get();
    let leader = finder.parks.first().ok_or(ESRCH)?.hold()?;
    let file = ring::file_of(leader.task(), fd)?;
    let odd = |errno| {
        Failure::new(
            errno,
            format_args!("descriptor {fd} is not such an io_uring"),
        )
    };
    let is = |flag: u32| one.state.get() & flag != 0;
    let facts = Facts {
        setup,
        sq_entries: one.sq_entries.get(),
        cq_entries: one.cq_entries.get(),
        sq_head: one.sq_head.get(),
        cq_tail: one.cq_tail.get(),
        charged: is(state::CHARGED),
        operations: one.operations.map(|bits| bits.get()),
        registrations: one.registrations.get(),
        entry_flags: one.entry_flags.map(|flags| flags.get()),
        clock: one.clock.get(),
        tracking: one.tracking.get(),
        polling: one.polling.get(),
        prefers_polling: is(state::PREFERS_POLLING),
        few_operations: is(state::FEW_OPERATIONS),
        few_registrations: is(state::FEW_REGISTRATIONS),
        ..Facts::default()
    };
    let of = RingRef::of(&file).ok_or_else(|| odd(EBADF))?;
    of.restore(leader.task(), &facts).map_err(odd)
}

/// Fills a part of a ring's memory.
#[inline(never)]
pub(super) fn restore_data(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (piece, bytes) = record
        .parse::<RingData>()
        .map_err(|_| garbled(record.kind))?;
    judge::data(piece, bytes).map_err(bad)?;
    let fd = piece.fd.get();
    let leader = finder.parks.first().ok_or(ESRCH)?.hold()?;
    let file = ring::file_of(leader.task(), fd)?;
    let odd = |errno| {
        Failure::new(
            errno,
            format_args!("descriptor {fd} is no io_uring so large"),
        )
    };
    let of = RingRef::of(&file).ok_or_else(|| odd(EBADF))?;
    let part = (piece.region.get(), piece.group.get());
    of.write(part, piece.offset.get(), bytes).map_err(odd)
}

/// Sets how far the kernel has come in the ring of a group of buffers, or makes its list.
#[inline(never)]
pub(super) fn restore_group(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (one, list) = record
        .parse::<RingGroup>()
        .map_err(|_| garbled(record.kind))?;
    judge::group(one, list).map_err(bad)?;
    let (fd, number) = (one.fd.get(), one.group.get());
    let leader = finder.parks.first().ok_or(ESRCH)?.hold()?;
    let file = ring::file_of(leader.task(), fd)?;
    let odd = |errno| {
        Failure::new(
            errno,
            format_args!("descriptor {fd} is no io_uring with such buffers {number}"),
        )
    };
    let from = Group {
        entries: one.entries.get(),
        head: one.head.get(),
        ..Group::default()
    };
    let of = RingRef::of(&file).ok_or_else(|| odd(EBADF))?;
    of.restore_group(number, &from, list).map_err(odd)
}

/// Lets a ring submit with the credentials of a thread, which are complete.
#[inline(never)]
pub(super) fn restore_credentials(
    finder: &mut Finder<'_>,
    record: &Record<'_>,
) -> Result<(), Failure> {
    let (one, _) = record
        .parse::<RingCredentials>()
        .map_err(|_| garbled(record.kind))?;
    judge::credentials(one).map_err(bad)?;
    let (fd, number) = (one.fd.get(), one.number.get());
    let leader = finder.parks.first().ok_or(ESRCH)?;
    let file = ring::file_of(leader.hold()?.task(), fd)?;
    let held = finder.find(one.tid.get())?.hold()?;
    let odd = |errno| {
        Failure::new(
            errno,
            format_args!("descriptor {fd} is no io_uring that takes credentials {number}"),
        )
    };
    let of = RingRef::of(&file).ok_or_else(|| odd(EBADF))?;
    of.set_credentials(number, held.task()).map_err(odd)
}
