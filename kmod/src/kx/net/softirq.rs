// SPDX-License-Identifier: GPL-2.0

//! Spinlocks that softirqs take too.

use crate::sys::net;
use core::marker::PhantomData;

/// Holds a `spinlock_t` with softirqs disabled.
#[must_use]
pub(crate) struct SpinBhGuard<'a>(*mut net::spinlock_t, PhantomData<&'a ()>);

impl SpinBhGuard<'_> {
    /// As `spin_lock_bh()`.
    ///
    /// # Safety
    ///
    /// `lock` must be initialized and outlive the guard.
    pub(crate) unsafe fn lock(lock: *mut net::spinlock_t) -> Self {
        // SAFETY: The caller vouches for `lock`.
        unsafe { net::spin_lock_bh(lock) };
        Self(lock, PhantomData)
    }
}

impl Drop for SpinBhGuard<'_> {
    fn drop(&mut self) {
        // SAFETY: This task holds the lock: the guard is not `Send`.
        unsafe { net::spin_unlock_bh(self.0) };
    }
}
