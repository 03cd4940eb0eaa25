// SPDX-License-Identifier: GPL-2.0

//! The global session table. It is here because initializing static locks needs `unsafe`.

use crate::kx::base::atomic::Atomic;
use crate::kx::base::atomic::Full;
use crate::kx::base::global::Global;
use crate::kx::deadline;
use crate::kx::deferred;
use crate::kx::inet::Hold;
use crate::kx::prelude::*;
use crate::scope::Scope;
use crate::session::Session;
use kernel::sync::Arc;
use kernel::sync::Mutex;

// SAFETY: `init` runs in the module's init, before the family is registered.
static SESSIONS: Global<Mutex<KVVec<Arc<Session>>>> = unsafe { Global::new() };

// SAFETY: As above.
static SCOPES: Global<Mutex<KVVec<Scope>>> = unsafe { Global::new() };

// SAFETY: As above.
static TRACKED: Global<Mutex<KVVec<usize>>> = unsafe { Global::new() };

// SAFETY: As above.
static GUARD: Global<Mutex<KVec<Hold>>> = unsafe { Global::new() };

static READY: Atomic<bool> = Atomic::new(false);

/// Initializes the tables of sessions, scopes, requests and deadlines.
pub(crate) fn init() {
    if !READY.xchg(true, Full) {
        // SAFETY: Runs once, before the family is registered.
        unsafe {
            SESSIONS.init(kernel::new_mutex!(KVVec::new()));
            SCOPES.init(kernel::new_mutex!(KVVec::new()));
            TRACKED.init(kernel::new_mutex!(KVVec::new()));
            GUARD.init(kernel::new_mutex!(KVec::new()));
            deferred::init();
            deadline::init();
        }
    }
}

/// Frees the tables at module exit. The session table is empty by then.
pub(crate) fn clear() {
    *SESSIONS.lock() = KVVec::new();
    *SCOPES.lock() = KVVec::new();
    *TRACKED.lock() = KVVec::new();
    *GUARD.lock() = KVec::new();
    deferred::clear();
    deadline::clear();
}

/// Runs `body` with the table locked.
pub(crate) fn with<T>(body: impl FnOnce(&mut KVVec<Arc<Session>>) -> T) -> T {
    body(&mut SESSIONS.lock())
}

/// Runs `body` with the table of scopes locked. No other lock is taken within.
pub(crate) fn with_scopes<T>(body: impl FnOnce(&mut KVVec<Scope>) -> T) -> T {
    body(&mut SCOPES.lock())
}

/// Runs `body` with the addresses of the shmem mappings that have a tracker. No other lock is taken within.
pub(super) fn with_tracked<T>(body: impl FnOnce(&mut KVVec<usize>) -> T) -> T {
    body(&mut TRACKED.lock())
}

/// Runs `body` with the holds that belong to no session. No lock of this module is taken within.
pub(crate) fn with_guard<T>(body: impl FnOnce(&mut KVec<Hold>) -> T) -> T {
    body(&mut GUARD.lock())
}
