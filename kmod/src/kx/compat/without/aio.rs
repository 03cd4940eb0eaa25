// SPDX-License-Identifier: GPL-2.0
//! Without `CONFIG_AIO`, no task has a context.

use crate::kx::task::Task;

pub(crate) fn requests(_: &Task) -> Option<usize> {
    None
}

pub(super) fn submits_slowly(_: &Task) -> bool {
    false
}

pub(super) fn put_back() -> bool {
    false
}
