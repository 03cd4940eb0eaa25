// SPDX-License-Identifier: GPL-2.0
//! Without `CONFIG_SECURITY_APPARMOR`, no security blob has a label.

pub(crate) fn learn() {}

pub(super) fn cred_offset() -> Option<usize> {
    None
}
