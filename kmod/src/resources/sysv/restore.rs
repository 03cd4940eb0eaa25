// SPDX-License-Identifier: GPL-2.0

//! Restores the fields of System V IPC objects that no system call sets: owners, PIDs and timestamps.

use crate::kx::netlink::Failure;
use crate::kx::prelude::*;
use crate::kx::sysv;
use crate::kx::sysv::Object;
use crate::resources::vessel::bad;
use crate::resources::vessel::malformed;
use crate::resources::vessel::Finder;
use pmig_core::validate;
use pmig_wire::record::Record;
use pmig_wire::sysv::MessageQueue;
use pmig_wire::sysv::Semaphore;
use pmig_wire::sysv::SemaphoreSet;
use pmig_wire::sysv::SharedMemory;
use pmig_wire::sysv::MAX_SEMAPHORES;
use zerocopy::FromBytes;

fn stamp(finder: &Finder<'_>, object: Object<'_>) -> Result<(), Failure> {
    let id = validate::ipc(object.ipc()).map_err(bad)?;
    let leader = finder.parks.first().ok_or(ESRCH)?;
    sysv::stamp(&leader.hold()?, object).map_err(|errno| {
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
    stamp(finder, Object::SharedMemory(one))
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
    stamp(finder, Object::Semaphores(one, all))
}

/// Sets the last sender and receiver of a message queue, and their times.
#[inline(never)]
pub(crate) fn restore_queue(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (one, _) = record
        .parse::<MessageQueue>()
        .map_err(|_| malformed(record.kind))?;
    stamp(finder, Object::Messages(one))
}
