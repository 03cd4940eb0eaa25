// SPDX-License-Identifier: GPL-2.0
//! Without `CONFIG_SECURITY_APPARMOR`, no security blob has a label.

use crate::kx::park::FrozenTask;
use crate::kx::prelude::*;

pub(crate) fn learn() {}

pub(crate) fn cancel_transition(_held: &FrozenTask<'_>) -> Result {
    Ok(())
}

pub(super) fn cred_offset() -> Option<usize> {
    None
}
