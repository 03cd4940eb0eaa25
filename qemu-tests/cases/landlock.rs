// SPDX-License-Identifier: GPL-2.0
//! Landlock domains.

use qemu_tests::Case;

pub(crate) fn cases() -> Vec<Case> {
    Vec::new()
}
