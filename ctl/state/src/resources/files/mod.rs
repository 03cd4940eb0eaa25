// SPDX-License-Identifier: GPL-2.0
//! Files that the destination opens by path.

pub mod build_ids;
pub mod capture;
pub mod former_names;
pub mod hard_links;
pub mod identity;
pub mod image;
pub mod opener;
pub mod ownership;
pub mod restore;
pub mod symlinks;
