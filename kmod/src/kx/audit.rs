// SPDX-License-Identifier: GPL-2.0

//! The login UID and the audit session of a task (kernel/audit.c).

use super::subject::QuiescentTask;
use super::task::Task;
use crate::kx::prelude::*;
use core::ptr;

/// `AUDIT_UID_UNSET`
const UNSET: u32 = u32::MAX;

fn read(task: &Task) -> (u32, u32) {
    let task = task.as_ptr();
    // SAFETY: The task is alive. Both are single words, which only the task itself writes.
    unsafe {
        (
            ptr::read_volatile(&raw const (*task).loginuid.val),
            ptr::read_volatile(&raw const (*task).sessionid),
        )
    }
}

/// Returns the login UID (in the initial user namespace) and the audit session ID, or `None` if they are unset.
pub(crate) fn login(task: &Task) -> Option<(u32, u32)> {
    Some(read(task)).filter(|(uid, _)| *uid != UNSET)
}

/// Copies the login UID and audit session ID of `donor`, a thread of the calling process, to `task`. Going through a
/// donor means that the kernel has checked and logged the login UID, and has chosen the session ID.
pub(crate) fn inherit(task: &QuiescentTask<'_>, donor: &Task) -> Result {
    if !donor.is_in_current_process() {
        return Err(EPERM);
    }
    let (uid, session) = read(donor);
    let task = task.task().as_ptr();
    // SAFETY: The task is alive and does not run, so there is no other writer.
    unsafe {
        ptr::write_volatile(&raw mut (*task).loginuid.val, uid);
        ptr::write_volatile(&raw mut (*task).sessionid, session);
    }
    Ok(())
}
