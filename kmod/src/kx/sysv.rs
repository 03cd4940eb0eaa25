// SPDX-License-Identifier: GPL-2.0

//! System V IPC (ipc/shm.c, ipc/sem.c, ipc/msg.c): semaphore undo lists, and the fields that no system call sets.

use super::task::Task;
use crate::sys;
use core::ffi::c_int;
use core::mem::MaybeUninit;
use core::ptr;
use kernel::prelude::*;
use pmig_wire::sysv::MAX_SEMAPHORES;

pub(crate) use crate::sys::pmig_ipc as Stamp;

/// The kinds of objects.
#[derive(Clone, Copy)]
pub(crate) enum Kind {
    SharedMemory = sys::pmig_ipc_kind_PMIG_IPC_SHM as isize,
    Semaphores = sys::pmig_ipc_kind_PMIG_IPC_SEM as isize,
    Messages = sys::pmig_ipc_kind_PMIG_IPC_MSG as isize,
}

/// The `SEM_UNDO` adjustments for one semaphore set.
pub(crate) struct Undo<'a> {
    /// Identifier of the set.
    pub(crate) set: u32,
    /// Identifies the undo list, as in [`super::task::Tables::undo`].
    pub(crate) owner: usize,
    /// Indexed by semaphore.
    pub(crate) adjustments: &'a [i16],
}

/// Calls `each` for every `SEM_UNDO` entry in the task's IPC namespace.
pub(crate) fn undos(task: &Task, mut each: impl FnMut(Undo<'_>) -> Result) -> Result {
    let mut adjustments = KVVec::from_elem(0i16, MAX_SEMAPHORES, GFP_KERNEL)?;
    let (mut place, mut skip): (c_int, u32) = (0, 0);
    loop {
        let mut read = MaybeUninit::<sys::pmig_undo>::zeroed();
        // SAFETY: The task is alive, zeroes are a valid value, the array has the given length, and this may sleep.
        let (is_there, read) = unsafe {
            let is_there = sys::pmig_next_undo(
                task.as_ptr(),
                &mut place,
                &mut skip,
                read.as_mut_ptr(),
                adjustments.as_mut_ptr(),
                MAX_SEMAPHORES as u32,
            );
            (is_there, read.assume_init())
        };
        if !is_there {
            return Ok(());
        }
        each(Undo {
            set: u32::try_from(read.set).unwrap_or(0),
            owner: read.owner,
            adjustments: adjustments.get(..read.count as usize).unwrap_or_default(),
        })?;
    }
}

/// Applies `stamp` to an object in the task's IPC namespace, and sets each semaphore's `sempid` from `pids`.
pub(crate) fn stamp(task: &Task, kind: Kind, mut stamp: Stamp, pids: &[u32]) -> Result {
    stamp.kind = kind as u32;
    let count = u32::try_from(pids.len()).map_err(|_| EINVAL)?;
    // SAFETY: The task is alive, the array has the given length, and this may sleep.
    let is_there = unsafe {
        let stamp = ptr::from_ref(&stamp);
        sys::pmig_stamp_ipc(task.as_ptr(), task.level(), stamp, pids.as_ptr(), count)
    };
    match is_there {
        true => Ok(()),
        false => Err(ENOENT),
    }
}
