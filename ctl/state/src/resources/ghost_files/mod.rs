// SPDX-License-Identifier: GPL-2.0
//! Ghost files: memfds, shared anonymous memory and deleted files, whose data is sent.

pub mod capture;
pub mod check;
pub mod data;
pub mod image;
pub mod removed_directories;
pub mod restore;
pub mod shmem;
pub mod xattr;
