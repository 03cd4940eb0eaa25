// SPDX-License-Identifier: GPL-2.0
//! The drivers that capture processes on the source and restore them on the destination. Their layers are the crates beside
//! this directory. [`restorer`] explains vessels, the stub and the restore helper.
#![forbid(unsafe_code)]

pub mod admission;
pub mod authz;
pub mod capture;
pub mod checkpoint;
pub mod doctor;
pub mod restorer;

#[cfg(test)]
mod copier_tests;
