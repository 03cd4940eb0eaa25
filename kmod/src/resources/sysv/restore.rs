// SPDX-License-Identifier: GPL-2.0

//! Restores the fields of System V IPC objects that no system call sets: owners, PIDs and timestamps.

use crate::kx::netlink::Failure;
use crate::kx::sysv;
use crate::kx::sysv::Kind;
use crate::kx::sysv::Stamp;
use crate::resources::vessel::bad;
use crate::resources::vessel::malformed;
use crate::resources::vessel::Finder;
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
    sysv::stamp(leader.hold()?.task(), kind, from, semaphores).map_err(|errno| {
        Failure::new(
            errno,
            format_args!("the System V object {id} does not exist"),
        )
    })
}

/// Sets the creator and last PIDs of a shared memory segment, and its attach and detach times.
#[inline(never)]
pub(crate) fn restore_segment(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (one, _) = record
        .parse::<SharedMemory>()
        .map_err(|_| malformed(record.kind))?;
    let times = [one.attached.get(), one.detached.get()];
    let pids = [one.creator_pid.get(), one.last_pid.get()];
    stamp(finder, Kind::SharedMemory, &one.ipc, times, pids, &[])
}

/// Sets the `sempid` of each semaphore of a set, and its `sem_otime`.
#[inline(never)]
pub(crate) fn restore_set(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (one, tail) = record
        .parse::<SemaphoreSet>()
        .map_err(|_| malformed(record.kind))?;
    let all = <[Semaphore]>::ref_from_bytes(tail).map_err(|_| malformed(record.kind))?;
    if all.len() > MAX_SEMAPHORES {
        return Err(malformed(record.kind));
    }
    let mut pids = KVVec::with_capacity(all.len(), GFP_KERNEL)?;
    for semaphore in all {
        pids.push(semaphore.pid.get(), GFP_KERNEL)?;
    }
    let times = [one.operated.get(), 0];
    stamp(finder, Kind::Semaphores, &one.ipc, times, [0, 0], &pids)
}

/// Sets the last sender and receiver of a message queue, and their times.
#[inline(never)]
pub(crate) fn restore_queue(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (one, _) = record
        .parse::<MessageQueue>()
        .map_err(|_| malformed(record.kind))?;
    let times = [one.sent.get(), one.received.get()];
    let pids = [one.sender_pid.get(), one.receiver_pid.get()];
    stamp(finder, Kind::Messages, &one.ipc, times, pids, &[])
}
