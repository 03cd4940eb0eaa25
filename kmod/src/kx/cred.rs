// SPDX-License-Identifier: GPL-2.0

//! Copying credentials, and replacing those of another task (kernel/cred.c).

use super::live::read_once;
use super::subject::QuiescentTask;
use super::task::Task;
use crate::kx::base::atomic::atomic_store;
use crate::kx::base::atomic::Release;
use crate::kx::base::references::Credential;
use crate::kx::compat::ARef;
use crate::kx::prelude::*;
use crate::sys;
use core::ptr::NonNull;
use kernel::bindings;

/// Returns the objective credentials of a task.
pub(super) fn of_task(task: &Task) -> ARef<Credential> {
    // SAFETY: The reference keeps the task. `get_task_cred()` returns a counted reference, never null.
    unsafe {
        let cred = bindings::get_task_cred(task.as_ptr());
        ARef::from_raw(NonNull::new_unchecked(cred.cast_mut()).cast())
    }
}

/// Returns the credentials of the current task.
pub(super) fn of_current() -> ARef<Credential> {
    // SAFETY: `get_task_cred()` returns a counted reference, never null.
    unsafe {
        let cred = bindings::get_task_cred(bindings::get_current());
        ARef::from_raw(NonNull::new_unchecked(cred.cast_mut()).cast())
    }
}

/// Runs `work` with `cred` as the subjective credentials of the current task.
pub(super) fn overridden<T>(cred: &Credential, work: impl FnOnce() -> T) -> T {
    // SAFETY: `cred` outlives the override.
    let own = unsafe { sys::pmig_override_creds(cred.as_ptr()) };
    let result = work();
    // SAFETY: `own` is what the override above has returned.
    unsafe { sys::pmig_revert_creds(own) };
    result
}

/// Returns a copy that only the caller has, and may change until it publishes it.
pub(super) fn copy(cred: &Credential) -> Result<ARef<Credential>> {
    // SAFETY: `prepare_creds()` copies only the credentials of the current task.
    let copy = overridden(cred, || unsafe { bindings::prepare_creds() });
    let copy = NonNull::new(copy).ok_or(ENOMEM)?;
    // SAFETY: `prepare_creds()` returns a counted reference.
    Ok(unsafe { ARef::from_raw(copy.cast()) })
}

/// Returns whether a task is within `override_creds()`.
pub(super) fn is_overridden(task: &Task) -> bool {
    read_once!(task.raw(), cred) != read_once!(task.raw(), real_cred)
}

/// Replaces the credentials of a task. Fails with `EBUSY` if they are overridden.
pub(super) fn replace(task: &QuiescentTask<'_>, new: ARef<Credential>) -> Result {
    if is_overridden(task.task()) {
        return Err(EBUSY);
    }
    let task = task.task().as_ptr();
    // SAFETY: Only a task itself changes its credentials, and this one does not run. Each pointer owns a reference, and
    // readers are in RCU, as with `commit_creds()`.
    unsafe {
        let old = (*task).real_cred;
        let places = [
            (&raw mut (*task).real_cred, new.clone()),
            (&raw mut (*task).cred, new),
        ];
        for (place, new) in places {
            atomic_store(
                place,
                ARef::into_raw(new).as_ptr().cast_const().cast(),
                Release,
            );
        }
        sys::pmig_put_cred(old);
        sys::pmig_put_cred(old);
    }
    Ok(())
}

/// Returns whether both have the same user namespace, effective UID and effective capabilities.
pub(super) fn have_same_privileges(one: &bindings::cred, other: &bindings::cred) -> bool {
    one.user_ns == other.user_ns
        && one.euid.val == other.euid.val
        && one.cap_effective.val == other.cap_effective.val
}
