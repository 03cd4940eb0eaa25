// SPDX-License-Identifier: GPL-2.0
//! Sockets that are pending, renamed, reset or shut down.

use qemu_tests::Case;

pub(crate) fn cases() -> Vec<Case> {
    Vec::new()
}
