// SPDX-License-Identifier: GPL-2.0

//! Makes existing tasks share kernel structures, regardless of how they were cloned.

mod exchange;
mod tables;

use super::file::FileRef;
use super::park::FrozenTask;
use super::park::Park;
use super::park::TaskRequest;
use super::ring::RingRef;
use super::task::Task;
use crate::kx::prelude::*;
use crate::kx::sysv;
use kernel::bindings;

pub(crate) use exchange::exchange;
pub(crate) use exchange::Pair;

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
    /// Makes the parked task of `park` share the structure of `first`.
    pub(crate) fn give(self, park: &Park, first: &FrozenTask<'_>) -> Result {
        // INVARIANT: `run_in_task` returns only when this request has run or has been withdrawn.
        park.run_in_task(TaskRequest::Take(Take {
            what: self,
            first: first.task().clone(),
        }))
    }
}

/// Makes the SQPOLL thread `poller` share the fd table of `first`, which must have its ring.
pub(crate) fn give_files_to_poller(poller: &Task, first: &FrozenTask<'_>) -> Result {
    let take = |thread| {
        // SAFETY: `first` is held, and the thread is parked.
        (thread == poller.as_ptr()).then(|| unsafe { tables::take_files(thread, first.task()) })
    };
    let mut fd = 0;
    while let Some(file) = FileRef::next_of(first.task(), &mut fd) {
        let ring = RingRef::of(&file);
        if let Some(result) = ring.and_then(|ring| ring.with_parked_poller(take)?) {
            return result;
        }
        fd = fd.saturating_add(1);
    }
    Err(ESRCH)
}

/// The request of [`Share::give`].
///
/// # Invariants
///
/// `first` is held while the request runs.
pub(crate) struct Take {
    what: Share,
    first: Task,
}

impl Take {
    /// Runs in the parked task.
    pub(super) fn run(&self) -> Result {
        // SAFETY: By the invariant `first` can neither run nor exit. The current task is returning to user mode, so no
        // system call uses the structure that it drops.
        unsafe {
            match self.what {
                Share::Descriptors => tables::take_files(bindings::get_current(), &self.first),
                Share::Directories => tables::take_fs(&self.first),
                Share::Undo => sysv::share_undo_list(&self.first),
            }
        }
    }
}
