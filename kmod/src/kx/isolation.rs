// SPDX-License-Identifier: GPL-2.0

//! Gives the caller's credentials to a process that an unprivileged user controls, and leaves him no hold on it.
//!
//! He may have its `/proc/PID/mem` open, and have set up an rseq area or an LDT. So it gets another mm before it runs again.

use super::identity::Identity;
use super::live::read_once;
use super::park::FrozenTask;
use super::park::Park;
use super::park::TaskRequest;
use super::rseq;
use super::share;
use super::sync::MutexGuard;
use crate::kx::prelude::*;
use crate::sys;

/// Gives a parked process the caller's credentials, and the mm and the rlimits of `donor`. The caller kills the donor, and
/// the process unless it then executes a trusted program.
pub(crate) fn elevate(park: &Park, donor: &Park) -> Result {
    let task = park.task();
    if !is_isolated(&park.hold()?) || donor.task().thread_count() != 1 {
        return Err(EPERM);
    }
    let identity = Identity::of_caller(donor.task())?;
    park.run_in_task(TaskRequest::Assume(identity, task.clone()))?;
    {
        // SAFETY: `signal` lives as long as the task. `ptrace_attach()` holds the mutex from its check of the credentials until
        // it has attached.
        let _attach =
            unsafe { MutexGuard::lock(&raw mut (*task.signal().as_ptr()).cred_guard_mutex) };
        if task.is_traced() {
            return Err(EPERM);
        }
    }
    rseq::reset(&park.hold()?);
    share::exchange(&[(park, donor)])
}

/// Returns whether no other task and no pending request can act for it. Only the task itself can change that.
fn is_isolated(held: &FrozenTask<'_>) -> bool {
    let task = held.task();
    #[cfg(CONFIG_IO_URING)]
    if !read_once!(task.raw(), io_uring).is_null() {
        return false;
    }
    let files = read_once!(task.raw(), files);
    let fs = read_once!(task.raw(), fs).cast::<sys::fs_struct>();
    let sighand = read_once!(task.raw(), sighand);
    if files.is_null() || fs.is_null() || task.thread_count() != 1 {
        return false;
    }
    // SAFETY: A held task keeps all three.
    let users = unsafe {
        [
            (&raw const (*files).count.counter).read_volatile(),
            (&raw const (*fs).users).read_volatile(),
            (&raw const (*sighand).count.refs.counter).read_volatile(),
        ]
    };
    users == [1; 3]
}
