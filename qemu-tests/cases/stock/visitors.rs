// SPDX-License-Identifier: GPL-2.0

//! The rights, charges and mounts of a visitor at home.

use qemu_tests::Case;

pub(super) fn cases() -> Vec<Case> {
    vec![]
}
