// SPDX-License-Identifier: GPL-2.0
//! Debian's programs with their default flags.

use qemu_tests::Case;

pub(crate) fn cases() -> Vec<Case> {
    Vec::new()
}
