// SPDX-License-Identifier: GPL-2.0

//! Makes existing tasks share kernel structures, regardless of how they were cloned.

mod exchange;
mod tables;

use super::park::FrozenTask;
use super::park::Park;
use super::park::TaskRequest;
use super::task::Task;
use crate::kx::prelude::*;
use crate::kx::sysv;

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
                Share::Descriptors => tables::take_files(&self.first),
                Share::Directories => tables::take_fs(&self.first),
                Share::Undo => sysv::share_undo_list(&self.first),
            }
        }
    }
}
