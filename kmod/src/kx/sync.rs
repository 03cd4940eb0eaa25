// SPDX-License-Identifier: GPL-2.0

//! Guards for locks that are embedded in the kernel's C structures.

use core::marker::PhantomData;
use kernel::bindings;

/// Holds a `spinlock_t`.
pub(super) struct SpinGuard<'a> {
    lock: *mut bindings::spinlock_t,
    disables_interrupts: bool,
    owner: PhantomData<&'a ()>,
}

impl SpinGuard<'_> {
    /// As `spin_lock()`.
    ///
    /// # Safety
    ///
    /// `lock` is an initialized spinlock that outlives the guard.
    pub(super) unsafe fn lock(lock: *mut bindings::spinlock_t) -> Self {
        // SAFETY: The caller vouches for `lock`.
        unsafe { bindings::spin_lock(lock) };
        Self {
            lock,
            disables_interrupts: false,
            owner: PhantomData,
        }
    }

    /// Also disables interrupts. That nests, as with `spin_lock_irqsave()`.
    ///
    /// # Safety
    ///
    /// As for [`SpinGuard::lock`].
    pub(super) unsafe fn lock_irq(lock: *mut bindings::spinlock_t) -> Self {
        // SAFETY: The caller vouches for `lock`.
        unsafe { bindings::spin_lock_irq_disable(lock) };
        Self {
            lock,
            disables_interrupts: true,
            owner: PhantomData,
        }
    }
}

impl Drop for SpinGuard<'_> {
    fn drop(&mut self) {
        // SAFETY: The guard holds the lock, taken in the matching way.
        unsafe {
            match self.disables_interrupts {
                true => bindings::spin_unlock_irq_enable(self.lock),
                false => bindings::spin_unlock(self.lock),
            }
        }
    }
}

/// Holds a `struct mutex`.
pub(super) struct MutexGuard(*mut bindings::mutex);

impl MutexGuard {
    /// As `mutex_lock()`.
    ///
    /// # Safety
    ///
    /// `lock` is an initialized mutex that outlives the guard.
    pub(super) unsafe fn lock(lock: *mut bindings::mutex) -> Self {
        // SAFETY: The caller vouches for `lock`.
        unsafe { bindings::mutex_lock(lock) };
        Self(lock)
    }
}

impl Drop for MutexGuard {
    fn drop(&mut self) {
        // SAFETY: The guard holds the lock.
        unsafe { bindings::mutex_unlock(self.0) };
    }
}
