// SPDX-License-Identifier: GPL-2.0
//! A cell that is set at most once.

use crate::kx::base::atomic::Acquire;
use crate::kx::base::atomic::Atomic;
use crate::kx::base::atomic::Full;
use crate::kx::base::atomic::Release;
use core::cell::UnsafeCell;

pub(crate) struct SetOnce<T> {
    is_taken: Atomic<bool>,
    is_set: Atomic<bool>,
    value: UnsafeCell<Option<T>>,
}

// SAFETY: One thread writes the value, and others read it only afterwards.
unsafe impl<T: Send + Sync> Sync for SetOnce<T> {}

impl<T> SetOnce<T> {
    pub(crate) const fn new() -> Self {
        Self {
            is_taken: Atomic::new(false),
            is_set: Atomic::new(false),
            value: UnsafeCell::new(None),
        }
    }

    /// Drops `value` if another was first.
    pub(crate) fn populate(&self, value: T) {
        if !self.is_taken.xchg(true, Full) {
            // SAFETY: Only this caller gets here, and nobody reads before `is_set`.
            unsafe { *self.value.get() = Some(value) };
            self.is_set.store(true, Release);
        }
    }

    pub(crate) fn as_ref(&self) -> Option<&T> {
        if !self.is_set.load(Acquire) {
            return None;
        }
        // SAFETY: It is not written after `is_set`.
        unsafe { &*self.value.get() }.as_ref()
    }
}
