// SPDX-License-Identifier: GPL-2.0

//! Memory that the kernel works on, and memory limits.

use qemu_tests::Case;

pub(super) fn cases() -> Vec<Case> {
    vec![]
}
