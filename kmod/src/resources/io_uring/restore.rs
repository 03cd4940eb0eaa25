// SPDX-License-Identifier: GPL-2.0

//! Restores the state of the source's io_uring instances into new ones.

use crate::kx::file::file_of;
use crate::kx::netlink::Failure;
use crate::kx::prelude::*;
use crate::kx::ring::RingRef;
use crate::resources::vessel::bad;
use crate::resources::vessel::malformed;
use crate::resources::vessel::Finder;
use pmig_core::ring as judge;
use pmig_wire::io_uring::Ring;
use pmig_wire::io_uring::RingCredentials;
use pmig_wire::io_uring::RingData;
use pmig_wire::io_uring::RingGroup;
use pmig_wire::record::Record;

/// Sets a ring's queue positions, restrictions, clock, busy polling and memory accounting.
#[inline(never)]
pub(crate) fn restore_ring(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (one, _) = record.parse::<Ring>().map_err(|_| malformed(record.kind))?;
    let setup = judge::ring(one).map_err(bad)?;
    let fd = one.fd.get();
    let leader = finder.parks.first().ok_or(ESRCH)?.hold()?;
    let file = file_of(leader.task(), fd)?;
    let odd = |errno| Failure::new(errno, format_args!("fd {fd} is not a matching io_uring"));
    let of = RingRef::of(&file).ok_or_else(|| odd(EBADF))?;
    of.restore(&leader, one, setup).map_err(odd)
}

/// Writes a part of a ring's memory.
#[inline(never)]
pub(crate) fn restore_data(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (piece, bytes) = record
        .parse::<RingData>()
        .map_err(|_| malformed(record.kind))?;
    judge::data(piece, bytes).map_err(bad)?;
    let fd = piece.fd.get();
    let leader = finder.parks.first().ok_or(ESRCH)?.hold()?;
    let file = file_of(leader.task(), fd)?;
    let odd = |errno| {
        Failure::new(
            errno,
            format_args!("fd {fd} is not an io_uring of that size"),
        )
    };
    let of = RingRef::of(&file).ok_or_else(|| odd(EBADF))?;
    let part = (piece.region.get(), piece.group.get());
    of.write(part, piece.offset.get(), bytes).map_err(odd)
}

/// Sets the head of a provided buffer ring, or builds the list of a buffer group.
#[inline(never)]
pub(crate) fn restore_group(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (one, list) = record
        .parse::<RingGroup>()
        .map_err(|_| malformed(record.kind))?;
    judge::group(one, list).map_err(bad)?;
    let (fd, number) = (one.fd.get(), one.group.get());
    let leader = finder.parks.first().ok_or(ESRCH)?.hold()?;
    let file = file_of(leader.task(), fd)?;
    let odd = |errno| {
        Failure::new(
            errno,
            format_args!("fd {fd} is not an io_uring with buffer group {number}"),
        )
    };
    let of = RingRef::of(&file).ok_or_else(|| odd(EBADF))?;
    of.restore_group(one, list).map_err(odd)
}

/// Sets a personality of a ring to the credentials of a thread, which must be fully restored.
#[inline(never)]
pub(crate) fn restore_credentials(
    finder: &mut Finder<'_>,
    record: &Record<'_>,
) -> Result<(), Failure> {
    let (one, _) = record
        .parse::<RingCredentials>()
        .map_err(|_| malformed(record.kind))?;
    judge::credentials(one).map_err(bad)?;
    let (fd, number) = (one.fd.get(), one.number.get());
    let leader = finder.parks.first().ok_or(ESRCH)?;
    let file = file_of(leader.hold()?.task(), fd)?;
    let held = finder.find(one.tid.get())?.hold()?;
    let odd = |errno| {
        Failure::new(
            errno,
            format_args!("fd {fd} is not an io_uring that accepts personality {number}"),
        )
    };
    let of = RingRef::of(&file).ok_or_else(|| odd(EBADF))?;
    of.set_credentials(number, &held).map_err(odd)
}
