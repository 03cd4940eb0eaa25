// SPDX-License-Identifier: GPL-2.0

//! Inode numbers of pidfds.

mod restore;

pub(crate) use restore::restore_inode;
