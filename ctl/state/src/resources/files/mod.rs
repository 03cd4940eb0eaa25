// SPDX-License-Identifier: GPL-2.0
//! Files that the destination opens by path.
//!
//! The remaining hard link of an unlinked name is searched for among the open files, in the dentry cache, and by a
//! bounded walk of the mount.

pub mod capture;
pub mod check;
pub mod codec;
pub mod former_names;
pub mod hard_links;
pub mod ownership;
pub mod resource;
pub mod restore;
