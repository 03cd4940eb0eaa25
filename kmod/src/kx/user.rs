// SPDX-License-Identifier: GPL-2.0

//! User namespaces (kernel/user_namespace.c).

use super::park::Held;
use super::task::Task;
use crate::sys;
use kernel::error::to_result;
use kernel::prelude::*;

/// Moves a frozen thread from the initial user namespace into that of `donor`, if both have the same real UID.
pub(crate) fn enter(held: &Held<'_>, donor: &Task) -> Result {
    // SAFETY: Both are alive. The thread does not run, so nobody changes its credentials; this may sleep.
    to_result(unsafe { sys::pmig_enter_user_namespace(held.task().as_ptr(), donor.as_ptr()) })
}
