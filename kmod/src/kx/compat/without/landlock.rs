// SPDX-License-Identifier: GPL-2.0
//! Where Landlock is missing or unsupported, a domain counts as confinement by an unknown security module.

pub(crate) fn learn() {}

pub(super) fn cred_bytes() -> usize {
    0
}
