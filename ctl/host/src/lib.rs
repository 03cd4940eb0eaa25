// SPDX-License-Identifier: GPL-2.0
//! This host as pmig sees it: its processes, namespaces, paths and addresses, and the findings and errors about them.
#![forbid(unsafe_code)]

pub mod addresses;
pub mod bridges;
pub mod error;
pub mod file_systems;
pub mod found;
pub mod logs;
pub mod modules;
pub mod namespaces;
pub mod paths;
pub mod process;
pub mod process_tree;
pub mod report;
pub mod set_aside;
pub mod surroundings;
pub mod symlinks;
pub mod view;
pub mod workload;

#[cfg(test)]
#[path = "../../tests/released/covers.rs"]
mod covers;
#[cfg(test)]
#[path = "../../tests/released/records.rs"]
mod released_records;
