// SPDX-License-Identifier: GPL-2.0
//! What is below `/proc/PID` is the same after a migration.

use qemu_tests::Case;

pub(crate) fn cases() -> Vec<Case> {
    Vec::new()
}
