// SPDX-License-Identifier: GPL-2.0
//! Units that systemd starts, or runs hooks for, because of other units.

use qemu_tests::Case;

pub(crate) fn cases() -> Vec<Case> {
    Vec::new()
}
