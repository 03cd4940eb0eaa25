// SPDX-License-Identifier: GPL-2.0

//! The mounts of containers, and the data that the source sets aside.

use qemu_tests::Case;

pub(super) fn cases() -> Vec<Case> {
    vec![]
}
