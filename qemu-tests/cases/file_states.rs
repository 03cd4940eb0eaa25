// SPDX-License-Identifier: GPL-2.0
//! Files that are unlinked, locked, executed or half read.

use qemu_tests::Case;

pub(crate) fn cases() -> Vec<Case> {
    Vec::new()
}
