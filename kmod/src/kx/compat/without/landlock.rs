// SPDX-License-Identifier: GPL-2.0
//! Without `CONFIG_SECURITY_LANDLOCK` no task has a domain.

pub(crate) fn learn() {}

pub(super) fn cred_bytes() -> usize {
    0
}
