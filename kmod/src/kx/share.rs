// SPDX-License-Identifier: GPL-2.0

//! Makes existing tasks share kernel structures, regardless of how they were cloned.

use super::park::Park;
use super::task::Task;
use super::time;
use super::time::Patience;
use crate::kx::sysv;
use crate::sys;
use kernel::bindings;
use kernel::error::to_result;
use kernel::prelude::*;
use kernel::time::Msecs;

/// How long parked threads may take until all of them are asleep, in milliseconds.
const ASLEEP: Msecs = 10_000;

/// The structure to share.
#[derive(Clone, Copy)]
pub(crate) enum Share {
    /// The file descriptor table (`CLONE_FILES`).
    Descriptors,
    /// Working directory, root directory and umask (`CLONE_FS`).
    Directories,
    /// The semaphore undo list (`CLONE_SYSVSEM`).
    Undo,
}

impl Share {
    /// Makes the current task share the structure of `first`, which is parked and held.
    pub(super) fn take(self, first: &Task) -> Result {
        // SAFETY: The other task is alive, and can neither run nor exit meanwhile. The current task is returning to
        // user mode, so no system call uses the structure that it drops.
        unsafe {
            match self {
                Self::Descriptors => to_result(sys::pmig_take_files(first.as_ptr())),
                Self::Directories => to_result(sys::pmig_take_fs(first.as_ptr())),
                Self::Undo => sysv::share_undo_list(first),
            }
        }
    }
}

/// Two parked threads.
pub(crate) type Pair<'a> = (&'a Park, &'a Park);

/// Swaps the mm of each pair's tasks, and their `sighand` if the second task's is shared. The first tasks of the pairs
/// must be all threads of one process.
pub(crate) fn exchange(pairs: &[Pair<'_>]) -> Result {
    let all = || pairs.iter().flat_map(|(one, other)| [*one, *other]);
    let result = match all().all(Park::detain) {
        true => exchange_detained(pairs),
        false => Err(ESRCH),
    };
    all().for_each(Park::dismiss);
    result
}

fn exchange_detained(pairs: &[Pair<'_>]) -> Result {
    let Some(first) = pairs.first() else {
        return Ok(());
    };
    // No thread may be left out.
    if first.0.task().thread_count() != pairs.len() {
        return Err(EBUSY);
    }
    let mut some: KVVec<*mut bindings::task_struct> = KVVec::new();
    let mut others: KVVec<*mut bindings::task_struct> = KVVec::new();
    for (one, other) in pairs {
        some.push(one.task().as_ptr(), GFP_KERNEL)?;
        others.push(other.task().as_ptr(), GFP_KERNEL)?;
    }
    let count = u32::try_from(pairs.len())?;
    // The first swap cannot be undone. After this wait a task wakes only if it is killed, and then sleeps again at
    // once.
    let patience = Patience::of(ASLEEP);
    while pairs
        .iter()
        .any(|(one, other)| one.task().is_awake() || other.task().is_awake())
    {
        if !patience.wait() {
            return Err(ETIMEDOUT);
        }
    }
    // SAFETY: Both arrays hold `count` tasks, which are parked and detained: they have an mm and a `sighand`, and use
    // neither.
    to_result(unsafe {
        sys::pmig_exchange_actions(some.as_mut_ptr(), others.as_mut_ptr(), count)
    })?;
    for (one, other) in some.iter().zip(&others) {
        // SAFETY: As above.
        while !unsafe { sys::pmig_exchange_memory(*one, *other) } {
            time::sleep(1);
        }
    }
    Ok(())
}
