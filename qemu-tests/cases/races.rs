// SPDX-License-Identifier: GPL-2.0
//! Reads of processes that change their state on another CPU.

use qemu_tests::Case;

pub(crate) fn cases() -> Vec<Case> {
    Vec::new()
}
