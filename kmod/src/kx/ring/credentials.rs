// SPDX-License-Identifier: GPL-2.0

//! The credentials that a ring submits with: its personalities by ID, and under the ID 0 those of its SQPOLL thread.

use super::RingRef;
use crate::kx::base::atomic::atomic_store;
use crate::kx::base::atomic::Release;
use crate::kx::compat;
use crate::kx::live::read_once;
use crate::kx::park::FrozenTask;
use crate::kx::prelude::*;
use crate::kx::xarray::xa_entries;
use crate::sys;
use kernel::bindings;
use kernel::types::ScopeGuard;

impl RingRef<'_> {
    /// Returns the [`Task::cred_key`] of the first credentials whose ID is at least `*id`, and advances `*id` to them.
    pub(crate) fn next_credentials(self, id: &mut u32) -> Option<usize> {
        let guard = self.0.lock()?;
        let of_poller = read_once!(guard.raw(), sq_creds);
        if *id == 0 && !of_poller.is_null() {
            return Some(of_poller as usize);
        }
        // SAFETY: The ring is valid.
        let mut all = unsafe { xa_entries(&raw mut (*guard.as_ptr()).personalities, *id as usize) };
        let (found, cred) = all.next()?;
        *id = found as u32;
        Some(cred.as_ptr() as usize)
    }

    /// Registers the credentials of a frozen task under `id`.
    pub(crate) fn set_credentials(self, id: u32, held: &FrozenTask<'_>) -> Result {
        let task = held.task();
        // SAFETY: The reference keeps the task. `get_task_cred()` takes a reference, which lasts until the guard drops it.
        let is_set = unsafe {
            let cred = ScopeGuard::new_with_data(bindings::get_task_cred(task.as_ptr()), |cred| {
                sys::pmig_put_cred(cred)
            });
            match id {
                0 => self.set_poller_cred(*cred),
                _ => self.register_personality(id, *cred),
            }
        };
        is_set.then_some(()).ok_or(EINVAL)
    }

    /// # Safety
    ///
    /// `cred` is valid.
    unsafe fn register_personality(self, id: u32, cred: *const bindings::cred) -> bool {
        let Some(guard) = self.0.lock() else {
            return false;
        };
        // SAFETY: `uring_lock` protects the entries, each of which holds a reference. `__xa_insert()` drops the spinlock to allocate.
        unsafe {
            let personalities = &raw mut (*guard.as_ptr()).personalities;
            sys::pmig_xa_lock(personalities);
            let error = bindings::__xa_insert(
                personalities,
                id as usize,
                cred.cast_mut().cast(),
                bindings::GFP_KERNEL,
            );
            sys::pmig_xa_unlock(personalities);
            if error == 0 {
                sys::pmig_get_cred(cred);
            }
            error == 0
        }
    }

    /// # Safety
    ///
    /// `cred` is valid.
    unsafe fn set_poller_cred(self, cred: *const bindings::cred) -> bool {
        let ring = self.0.as_ptr();
        // SAFETY: The thread is parked. The ring holds a reference to `sq_creds`, which only that thread uses.
        let set = |thread| unsafe {
            commit_creds(thread, cred);
            sys::pmig_put_cred((*ring).sq_creds);
            (*ring).sq_creds = sys::pmig_get_cred(cred);
        };
        self.with_parked_poller(set).is_some()
    }
}

/// As the kernel's `commit_creds()`, for another thread.
///
/// # Safety
///
/// Both are valid, and `thread` is parked and has not overridden its credentials.
unsafe fn commit_creds(thread: *mut bindings::task_struct, new: *const bindings::cred) {
    // SAFETY: Credentials keep their `ucounts`, and those the ones of the enclosing user namespaces. `real_cred` and `cred` are RCU
    // pointers that hold a reference each, and only a task itself changes them.
    unsafe {
        let count_process = |cred: *const bindings::cred, change: i64| {
            let mut ucounts = (*cred).ucounts;
            while !ucounts.is_null() {
                let count =
                    &raw mut (*ucounts).rlimit[bindings::rlimit_type_UCOUNT_RLIMIT_NPROC as usize];
                sys::pmig_atomic64_add(change, count);
                ucounts = compat::task::owner_ucounts((*ucounts).ns);
            }
        };
        let old = (*thread).real_cred;
        if old == new {
            return;
        }
        count_process(new, 1);
        atomic_store(
            &raw mut (*thread).real_cred,
            sys::pmig_get_cred(new),
            Release,
        );
        atomic_store(&raw mut (*thread).cred, sys::pmig_get_cred(new), Release);
        count_process(old, -1);
        sys::pmig_put_cred(old);
        sys::pmig_put_cred(old);
    }
}
