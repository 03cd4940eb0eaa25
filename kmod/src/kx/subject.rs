// SPDX-License-Identifier: GPL-2.0

//! Tasks whose identity (credentials, login UID) another task may change.

use super::park::FrozenTask;
use super::task::Task;

/// A task that does not run while this value lives: a frozen thread, or a zombie.
pub(crate) struct QuiescentTask<'a>(&'a Task);

impl<'a> QuiescentTask<'a> {
    /// A frozen thread.
    pub(crate) fn frozen(held: &'a FrozenTask<'_>) -> Self {
        Self(held.task())
    }

    /// A task that has finished exiting.
    pub(crate) fn zombie(task: &'a Task) -> Option<Self> {
        (task.is_exiting() && !task.is_half_gone()).then_some(Self(task))
    }

    pub(super) fn task(&self) -> &Task {
        self.0
    }
}
