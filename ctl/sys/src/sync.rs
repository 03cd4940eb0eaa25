// SPDX-License-Identifier: GPL-2.0
//! Locks mutexes.

use std::sync::Mutex;
use std::sync::MutexGuard;
use std::sync::PoisonError;

/// Locks `mutex` even if it is poisoned: a panic in one migration must not keep others from thawing their processes.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
