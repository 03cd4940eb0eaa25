// SPDX-License-Identifier: GPL-2.0

//! Guards for locks that are embedded in the kernel's C structures.

use crate::sys;
use core::marker::PhantomData;
use kernel::bindings;

/// Holds a `spinlock_t`.
pub(super) struct SpinGuard<'a> {
    lock: *mut bindings::spinlock_t,
    /// The saved flags, if it disables interrupts.
    flags: Option<usize>,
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
            flags: None,
            owner: PhantomData,
        }
    }

    /// Takes a second lock of the same lockdep class.
    ///
    /// # Safety
    ///
    /// As for [`SpinGuard::lock`].
    pub(super) unsafe fn lock_nested(lock: *mut bindings::spinlock_t) -> Self {
        // SAFETY: The caller vouches for `lock`.
        unsafe { sys::pmig_spin_lock_nested(lock) };
        Self {
            lock,
            flags: None,
            owner: PhantomData,
        }
    }

    /// As `spin_lock_irqsave()`. Nested guards must be dropped in reverse order.
    ///
    /// # Safety
    ///
    /// As for [`SpinGuard::lock`].
    pub(super) unsafe fn lock_irq(lock: *mut bindings::spinlock_t) -> Self {
        // SAFETY: The caller vouches for `lock`.
        let flags = unsafe { sys::pmig_spin_lock_irqsave(lock) };
        Self {
            lock,
            flags: Some(flags),
            owner: PhantomData,
        }
    }
}

impl Drop for SpinGuard<'_> {
    fn drop(&mut self) {
        // SAFETY: The guard holds the lock, taken in the matching way.
        unsafe {
            match self.flags {
                Some(flags) => sys::pmig_spin_unlock_irqrestore(self.lock, flags),
                None => bindings::spin_unlock(self.lock),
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

    /// As `mutex_trylock()`.
    ///
    /// # Safety
    ///
    /// As for [`MutexGuard::lock`].
    pub(super) unsafe fn try_lock(lock: *mut bindings::mutex) -> Option<Self> {
        // SAFETY: The caller vouches for `lock`.
        (unsafe { sys::pmig_mutex_trylock(lock) } != 0).then(|| Self(lock))
    }

    /// Takes a second lock of the same lockdep class.
    ///
    /// # Safety
    ///
    /// As for [`MutexGuard::lock`].
    #[allow(dead_code)] // Only some kernels need it.
    pub(super) unsafe fn lock_nested(lock: *mut bindings::mutex) -> Self {
        // SAFETY: The caller vouches for `lock`.
        unsafe { sys::pmig_mutex_lock_nested(lock) };
        Self(lock)
    }
}

impl Drop for MutexGuard {
    fn drop(&mut self) {
        // SAFETY: The guard holds the lock.
        unsafe { bindings::mutex_unlock(self.0) };
    }
}

/// Holds a `raw_spinlock_t` with interrupts disabled.
#[must_use]
pub(super) struct RawSpinIrqGuard<'a>(*mut bindings::raw_spinlock_t, usize, PhantomData<&'a ()>);

impl RawSpinIrqGuard<'_> {
    /// As `raw_spin_lock_irqsave()`.
    ///
    /// # Safety
    ///
    /// `lock` is initialized and outlives the guard.
    pub(super) unsafe fn lock(lock: *mut bindings::raw_spinlock_t) -> Self {
        // SAFETY: By the safety requirement.
        let flags = unsafe { sys::pmig_raw_spin_lock_irqsave_nested(lock, 0) };
        Self(lock, flags, PhantomData)
    }

    /// Takes a second lock of the same lockdep class.
    ///
    /// # Safety
    ///
    /// `lock` is initialized and outlives the guard.
    pub(super) unsafe fn lock_nested(lock: *mut bindings::raw_spinlock_t) -> Self {
        // SAFETY: By the safety requirement.
        let flags = unsafe { sys::pmig_raw_spin_lock_irqsave_nested(lock, 1) };
        Self(lock, flags, PhantomData)
    }
}

impl Drop for RawSpinIrqGuard<'_> {
    fn drop(&mut self) {
        // SAFETY: This task holds the lock: the guard is not `Send`.
        unsafe { sys::pmig_raw_spin_unlock_irqrestore(self.0, self.1) };
    }
}

/// Holds a `rwlock_t` for reading.
#[cfg(CONFIG_NUMA)]
#[must_use]
pub(super) struct ReadGuard<'a>(*mut bindings::rwlock_t, PhantomData<&'a ()>);

#[cfg(CONFIG_NUMA)]
impl ReadGuard<'_> {
    /// As `read_lock()`.
    ///
    /// # Safety
    ///
    /// `lock` is initialized and outlives the guard.
    pub(super) unsafe fn lock(lock: *mut bindings::rwlock_t) -> Self {
        // SAFETY: By the safety requirement.
        unsafe { sys::pmig_read_lock(lock) };
        Self(lock, PhantomData)
    }
}

#[cfg(CONFIG_NUMA)]
impl Drop for ReadGuard<'_> {
    fn drop(&mut self) {
        // SAFETY: This task holds the lock: the guard is not `Send`.
        unsafe { sys::pmig_read_unlock(self.0) };
    }
}

/// Holds a `struct rw_semaphore` for reading.
#[must_use]
pub(super) struct ReadSemGuard<'a>(*mut bindings::rw_semaphore, PhantomData<&'a ()>);

impl ReadSemGuard<'_> {
    /// As `down_read()`.
    ///
    /// # Safety
    ///
    /// `lock` is initialized and outlives the guard.
    pub(super) unsafe fn lock(lock: *mut bindings::rw_semaphore) -> Self {
        // SAFETY: By the safety requirement.
        unsafe { bindings::down_read(lock) };
        Self(lock, PhantomData)
    }
}

impl Drop for ReadSemGuard<'_> {
    fn drop(&mut self) {
        // SAFETY: This task holds the lock: the guard is not `Send`.
        unsafe { bindings::up_read(self.0) };
    }
}
