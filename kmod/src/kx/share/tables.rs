// SPDX-License-Identifier: GPL-2.0

//! Makes a task share the `files_struct` or `fs_struct` of another, as `copy_files()` and `copy_fs()` (kernel/fork.c).
//!
//! `put_files_struct()` and `free_fs_struct()` are not exported. So another task must still share
//! what it gives up; otherwise both functions fail with `EBUSY`.

use crate::kx::compat;
use crate::kx::live::read_once;
use crate::kx::prelude::*;
use crate::kx::sync::SpinGuard;
use crate::kx::task::Task;
use crate::sys;
use kernel::bindings;

/// # Safety
///
/// `first` is held. `task` is parked, so it neither exits nor is in a system call that uses its table.
pub(super) unsafe fn take_files(task: *mut bindings::task_struct, first: &Task) -> Result {
    let shared = read_once!(first.raw(), files);
    // SAFETY: A held task keeps its table. The task lock protects the pointer against readers (`exit_files()`, fs/file.c).
    unsafe {
        let _lock = SpinGuard::lock(&raw mut (*task).alloc_lock);
        if shared.is_null() {
            return Err(ESRCH);
        }
        if !sys::pmig_atomic_add_unless(&raw mut (*(*task).files).count, -1, 1) {
            return Err(EBUSY);
        }
        sys::pmig_atomic_inc(&raw mut (*shared).count);
        (*task).files = shared;
    }
    Ok(())
}

/// # Safety
///
/// As for [`take_files`].
pub(super) unsafe fn take_fs(first: &Task) -> Result {
    let (shared, proxy) = (
        read_once!(first.raw(), fs),
        read_once!(first.raw(), nsproxy),
    );
    if shared.is_null() || proxy.is_null() {
        return Err(ESRCH);
    }
    let user_ns = first.with_cred(|cred| cred.user_ns);
    // SAFETY: A held task keeps its `fs_struct` and `nsproxy`. The lock of the former protects `users`, and the task lock the
    // pointers (`exit_fs()`, fs/fs_struct.c).
    unsafe {
        let current = bindings::get_current();
        // As `clone()` and `setns()` demand: else one task could move the root of the other to a mount that it cannot reach.
        if (*proxy).mnt_ns != (*(*current).nsproxy).mnt_ns || user_ns != sys::pmig_current_user_ns()
        {
            return Err(EINVAL);
        }
        let _lock = SpinGuard::lock(&raw mut (*current).alloc_lock);
        let (old, new) = (
            (*current).fs.cast::<sys::fs_struct>(),
            shared.cast::<sys::fs_struct>(),
        );
        {
            let _lock = SpinGuard::lock(sys::pmig_fs_lock(old));
            if (*old).users == 1 {
                return Err(EBUSY);
            }
            (*old).users = (*old).users.wrapping_sub(1);
        }
        {
            let _lock = SpinGuard::lock(sys::pmig_fs_lock(new));
            (*new).users = (*new).users.wrapping_add(1);
        }
        *compat::task::real_fs_place(current) = shared;
        (*current).fs = shared;
    }
    Ok(())
}
