// SPDX-License-Identifier: GPL-2.0

//! io_uring and Landlock in Debian's programs.

use qemu_tests::Case;

pub(super) fn cases() -> Vec<Case> {
    vec![]
}
