// SPDX-License-Identifier: GPL-2.0

//! Packaged services, their data and their accounts.

use qemu_tests::Case;

pub(super) fn cases() -> Vec<Case> {
    vec![]
}
