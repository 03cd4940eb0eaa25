// SPDX-License-Identifier: GPL-2.0
//! Programs that change their mappings during pre-copy.

use qemu_tests::Case;

pub(crate) fn cases() -> Vec<Case> {
    Vec::new()
}
