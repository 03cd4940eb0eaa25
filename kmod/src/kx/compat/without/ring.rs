// SPDX-License-Identifier: GPL-2.0
//! Without `CONFIG_IO_URING` no task has a ring.

use crate::kx::base::rcu;
use crate::kx::live::Live;
use crate::kx::park::FrozenTask;
use crate::kx::task::Task;
use kernel::bindings;

/// The name of a ring's file.
pub(crate) const NAME: &[u8] = b"anon_inode:[io_uring]";

pub(crate) fn has_requests(_: &FrozenTask<'_>) -> bool {
    false
}

pub(crate) fn answer_elsewhere(_: &FrozenTask<'_>) -> Option<i64> {
    None
}

pub(super) fn workers<'a>(_: &Task, _: &'a rcu::Guard) -> [Live<'a, bindings::task_struct>; 0] {
    []
}

pub(super) fn has_work(_: &Task) -> bool {
    false
}

pub(super) fn is_bound(_: &Task) -> bool {
    false
}

pub(super) fn is_in_wait() -> bool {
    false
}

pub(super) fn awaited(_: &Task) -> Option<u32> {
    None
}

pub(super) fn end_wait(_: &Task, _: u32) {}
