// SPDX-License-Identifier: GPL-2.0

//! Moving a frozen thread into a user namespace (kernel/user_namespace.c).

use super::cred;
use super::park::FrozenTask;
use super::subject::QuiescentTask;
use super::task::Task;
use crate::kx::compat;
use crate::kx::prelude::*;
use crate::sys;
use core::ptr;
use kernel::bindings;

/// Adds to the `RLIMIT_NPROC` count in each namespace from the user's own outwards, as `inc_rlimit_ucounts()` (kernel/ucount.c).
///
/// # Safety
///
/// The caller holds a reference to `ucounts`.
unsafe fn count_tasks(mut ucounts: *mut bindings::ucounts, count: i64) {
    const NPROC: usize = bindings::rlimit_type_UCOUNT_RLIMIT_NPROC as usize;
    while !ucounts.is_null() {
        // SAFETY: A `ucounts` keeps its namespace, and that keeps the `ucounts` of its creator.
        unsafe {
            sys::pmig_atomic64_add(count, &raw mut (*ucounts).rlimit[NPROC]);
            ucounts = compat::task::owner_ucounts((*ucounts).ns);
        }
    }
}

/// Moves a frozen thread from the initial user namespace into that of `donor`, if both have the same real UID. It keeps its IDs
/// and capabilities. The donor stays in the namespace meanwhile.
///
/// As `userns_install()`. No exported function finds the `ucounts` of a user in a namespace, so a copy of the donor's credentials
/// gives up its own in exchange. The initial namespace is never freed, so concurrent readers of the old pointers are safe.
pub(crate) fn enter(held: &FrozenTask<'_>, donor: &Task) -> Result {
    let task = held.task();
    let lent_cred = cred::copy(&cred::of_task(donor))?;
    let new_cred = cred::copy(&cred::of_task(task))?;
    let (lent, new) = (lent_cred.as_ptr(), new_cred.as_ptr());
    let initial = &raw mut bindings::init_user_ns;
    // SAFETY: Nobody else has the two copies, and each keeps its namespace and its `ucounts`.
    let namespace = unsafe {
        if (*new).uid.val != (*lent).uid.val {
            return Ok(());
        }
        let (namespace, ucounts) = ((*lent).user_ns, (*lent).ucounts);
        let is_counted_there = (*ucounts).ns == namespace && (*ucounts).uid.val == (*lent).uid.val;
        if namespace == initial
            || !is_counted_there
            || cred::is_overridden(task)
            || (*new).user_ns != initial
        {
            return Err(EBUSY);
        }
        count_tasks((*new).ucounts, -1);
        ptr::swap(&raw mut (*new).ucounts, &raw mut (*lent).ucounts);
        count_tasks((*new).ucounts, 1);
        (*new).user_ns = sys::pmig_get_user_ns(namespace);
        namespace
    };
    cred::replace(&QuiescentTask::frozen(held), new_cred)?;
    // SAFETY: The donor stays in the namespace, and the task is frozen.
    unsafe { compat::task::enter_user_namespace(task.raw(), namespace) };
    Ok(())
}
