// SPDX-License-Identifier: GPL-2.0
//! File descriptor tables (`files_struct`), and working and root directories (`fs_struct`).
//!
//! Each thread is cloned by one with which it shares these structures. An unshared table starts as a copy that still
//! holds the whole fdstore, and the thread installs its own file descriptors from that. If a process shares a structure
//! with a sibling or grandparent but not with the process in between, a temporary thread there keeps it until all
//! processes exist.

pub mod codec;
pub(crate) mod resource;
pub mod restore;
pub(crate) mod validate;
