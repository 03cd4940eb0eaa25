// SPDX-License-Identifier: GPL-2.0
//! Requests to the module whose objects do not fit each other.

use qemu_tests::Case;

pub(crate) fn cases() -> Vec<Case> {
    Vec::new()
}
