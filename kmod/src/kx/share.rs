// SPDX-License-Identifier: GPL-2.0

//! Makes existing tasks share kernel structures, regardless of how they were cloned.

mod exchange;
mod tables;

use super::park::Errand;
use super::park::Held;
use super::park::Park;
use super::task::Task;
use crate::kx::sysv;
use kernel::prelude::*;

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
    pub(crate) fn give(self, park: &Park, first: &Held<'_>) -> Result {
        // INVARIANT: `send_on` returns only when this errand has run or has been withdrawn.
        park.send_on(Errand::Take(Take {
            what: self,
            first: first.task().clone(),
        }))
    }
}

/// The errand of [`Share::give`].
///
/// # Invariants
///
/// `first` is held while the errand runs.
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
