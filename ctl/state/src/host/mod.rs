// SPDX-License-Identifier: GPL-2.0
//! Facts about this host and its processes, and the checks for obstacles to migration.
//!
//! [`admission`] turns the module's records of a process into [`found::Found`] obstacles, which are defined in
//! [`pmig_core::obstacle`]. The checks between two hosts are in [`crate::compat`].

pub mod addresses;
pub mod admission;
pub mod detached_helpers;
pub mod doctor;
pub mod found;
mod module_file;
pub mod modules;
pub mod process;
pub mod process_tree;
pub mod targets;
pub mod view;
