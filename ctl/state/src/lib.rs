// SPDX-License-Identifier: GPL-2.0
//! The state of processes: its image, its capture on the source and its restore on the destination. [`restorer`]
//! explains vessels, the stub and the restore helper.
#![forbid(unsafe_code)]

// Each paragraph is a floor, which imports only from those before it.
mod parallel;
pub mod user;

pub mod image;

mod arch;
pub mod page_scan;
mod sysctls;

pub mod compat;

pub mod vessels;

pub mod undo_log;

pub mod files;

pub mod engine;

pub mod resources;

pub mod memory;
pub mod prepared_namespaces;
mod registry;
mod shmem_writer;

pub mod codec;
pub mod doctor;
pub mod host_check;
pub mod undo;

pub mod admission;
pub mod authz;
pub mod capture;
pub mod checkpoint;
pub mod restorer;

#[cfg(test)]
mod copier_tests;
#[cfg(test)]
mod fixtures;
#[cfg(test)]
mod golden;
