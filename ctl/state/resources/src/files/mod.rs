// SPDX-License-Identifier: GPL-2.0
//! Files that the destination opens by path.
//!
//! The remaining hard link of an unlinked name is searched for among the open files, in the dentry cache, and by a
//! bounded walk of the mount.

pub mod capture;
pub(crate) mod check;
pub(crate) mod codec;
pub(crate) mod former_names;
pub(crate) mod hard_links;
pub mod ownership;
#[cfg(test)]
mod race_tests;
pub(crate) mod resource;
pub mod restore;
