// SPDX-License-Identifier: GPL-2.0
//! File descriptor tables (`files_struct`), and working and root directories (`fs_struct`).

pub mod image;
pub mod restore;
pub mod validate;
