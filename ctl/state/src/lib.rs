// SPDX-License-Identifier: GPL-2.0
//! The state of processes: its image, its capture on the source and its restore on the destination. [`restorer`]
//! explains vessels, the stub and the restore helper.
#![forbid(unsafe_code)]

mod arch;
pub mod authz;
pub mod capture;
pub mod checkpoint;
pub mod codec;
pub mod compat;
pub mod filesync;
#[cfg(test)]
mod golden;
pub mod host;
pub mod image;
pub mod memory;
mod parallel;
pub mod registry;
pub mod resource;
pub mod resources;
pub mod restorer;
pub mod runtime;
