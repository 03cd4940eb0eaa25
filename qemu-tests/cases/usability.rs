// SPDX-License-Identifier: GPL-2.0
//! What users type, and what they read.

use qemu_tests::Case;

pub(crate) fn cases() -> Vec<Case> {
    Vec::new()
}
