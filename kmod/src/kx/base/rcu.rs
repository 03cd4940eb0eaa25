// SPDX-License-Identifier: GPL-2.0
//! RCU read-side critical sections.

use crate::sys;
use core::marker::PhantomData;

/// Proves that the current task is in one.
#[must_use]
pub(crate) struct Guard(PhantomData<*mut ()>);

#[inline]
pub(crate) fn read_lock() -> Guard {
    // SAFETY: May be called anywhere.
    unsafe { sys::pmig_rcu_read_lock() };
    Guard(PhantomData)
}

impl Drop for Guard {
    #[inline]
    fn drop(&mut self) {
        // SAFETY: This task has taken the lock: the guard is not `Send`.
        unsafe { sys::pmig_rcu_read_unlock() };
    }
}
