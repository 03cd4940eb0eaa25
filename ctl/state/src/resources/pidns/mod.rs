// SPDX-License-Identifier: GPL-2.0
//! PID namespaces nested in that of the tree.

pub mod image;
pub mod restore;
