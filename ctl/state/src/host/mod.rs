// SPDX-License-Identifier: GPL-2.0
//! Facts about this host and its processes, and the checks for obstacles to migration.
//!
//! Agents first exchange [`HostFacts`], and [`compare()`] checks that the two hosts are compatible. [`admission`] turns
//! the module's records of a process into [`Found`] obstacles, and [`limits`] checks system-wide limits. The obstacles
//! are defined in [`pmig_core::obstacle`].

pub mod addresses;
pub mod admission;
pub mod doctor;
pub mod found;
pub mod modules;
pub mod process;
pub mod process_tree;
pub mod targets;
pub mod view;
