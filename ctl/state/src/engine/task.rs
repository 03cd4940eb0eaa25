// SPDX-License-Identifier: GPL-2.0
//! A task whose credentials the module replaces.

/// Identifies a thread or a zombie to the module.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Task {
    /// Its TID in the tree.
    pub(crate) tid: u32,
    /// Its TID on this host if it has exited, else 0.
    pub(crate) exited: u32,
}
