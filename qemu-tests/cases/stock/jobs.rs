// SPDX-License-Identifier: GPL-2.0

//! Jobs that a user types in an ssh login.

use qemu_tests::Case;

pub(super) fn cases() -> Vec<Case> {
    vec![]
}
