// SPDX-License-Identifier: GPL-2.0

//! Checkpoints and supervisors of containers.

use qemu_tests::Case;

pub(super) fn cases() -> Vec<Case> {
    vec![]
}
