// SPDX-License-Identifier: GPL-2.0
//! A task whose credentials the module replaces.

/// Identifies a thread or a zombie to the module.
#[derive(Debug, Clone, Copy)]
pub struct Task {
    /// Its TID in the tree.
    pub tid: u32,
    /// Its TID on this host if it has exited, else 0.
    pub exited: u32,
}
