// SPDX-License-Identifier: GPL-2.0
//! This host as pmig sees it: its processes, namespaces, paths and addresses, and the findings and errors about them.
#![forbid(unsafe_code)]

// Each paragraph is a floor, which imports only from those before it.
pub mod addresses;
pub mod bridges;
pub mod error;
pub mod file_systems;
pub mod found;
pub mod logs;
pub mod modules;
pub mod namespaces;
pub mod paths;
pub mod process_tree;
pub mod stored_process;
pub mod unit_name;

pub mod report;
pub mod symlinks;
pub mod view;

mod cgroup_tree;

pub mod process;

// These import each other.
pub mod surroundings;
pub mod workload;

pub mod set_aside;

#[cfg(test)]
#[path = "../../tests/released/covers.rs"]
mod covers;
#[cfg(test)]
#[path = "../../tests/released/records.rs"]
mod released_records;
