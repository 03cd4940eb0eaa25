// SPDX-License-Identifier: GPL-2.0

//! What no call sets of System V objects: owners, PIDs and times.

use super::bad;
use super::garbled;
use super::Finder;
use crate::kx::netlink::Failure;
use crate::kx::sysv;
use crate::kx::sysv::Kind;
use crate::kx::sysv::Stamp;
use kernel::prelude::*;
use pmig_core::validate;
use pmig_wire::record::Record;
use pmig_wire::sysv::Ipc;
use pmig_wire::sysv::MessageQueue;
use pmig_wire::sysv::Semaphore;
use pmig_wire::sysv::SemaphoreSet;
use pmig_wire::sysv::SharedMemory;
use pmig_wire::sysv::MAX_SEMAPHORES;
use zerocopy::FromBytes;

fn stamp(
    finder: &Finder<'_>,
    kind: Kind,
    ipc: &Ipc,
    times: [i64; 2],
    pids: [u32; 2],
    semaphores: &[u32],
) -> Result<(), Failure> {
    let id = validate::ipc(ipc).map_err(bad)?;
    let leader = finder.parks.first().ok_or(ESRCH)?;
    let from = Stamp {
        kind: 0,
        id,
        uid: ipc.uid.get(),
        gid: ipc.gid.get(),
        creator_uid: ipc.creator_uid.get(),
        creator_gid: ipc.creator_gid.get(),
        pids,
        changed: ipc.changed.get(),
        times,
    };
    sysv::stamp(leader.hold()?.task(), kind, from, semaphores)
        .map_err(|errno| Failure::new(errno, format_args!("the System V object {id} is not there")))
}

/// Sets who made a segment, who used it last, and when.
#[inline(never)]
pub(super) fn restore_segment(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (one, _) = record
        .parse::<SharedMemory>()
        .map_err(|_| garbled(record.kind))?;
    let times = [one.attached.get(), one.detached.get()];
    let pids = [one.creator_pid.get(), one.last_pid.get()];
    stamp(finder, Kind::SharedMemory, &one.ipc, times, pids, &[])
}

/// Sets who changed each semaphore of a set last, and when that was.
#[inline(never)]
pub(super) fn restore_set(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (one, tail) = record
        .parse::<SemaphoreSet>()
        .map_err(|_| garbled(record.kind))?;
    let all = <[Semaphore]>::ref_from_bytes(tail).map_err(|_| garbled(record.kind))?;
    if all.len() > MAX_SEMAPHORES {
        return Err(garbled(record.kind));
    }
    let mut pids = KVVec::with_capacity(all.len(), GFP_KERNEL)?;
    for semaphore in all {
        pids.push(semaphore.pid.get(), GFP_KERNEL)?;
    }
    let times = [one.operated.get(), 0];
    stamp(finder, Kind::Semaphores, &one.ipc, times, [0, 0], &pids)
}

/// Sets who used a queue last, and when.
#[inline(never)]
pub(super) fn restore_queue(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (one, _) = record
        .parse::<MessageQueue>()
        .map_err(|_| garbled(record.kind))?;
    let times = [one.sent.get(), one.received.get()];
    let pids = [one.sender_pid.get(), one.receiver_pid.get()];
    stamp(finder, Kind::Messages, &one.ipc, times, pids, &[])
}
