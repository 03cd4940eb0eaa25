// SPDX-License-Identifier: GPL-2.0
//! The real `Machine`: the kernel module, `/proc` and vessels, the new processes that migrated ones are restored into
//! ([`pmig_state::restorer`]).

pub mod admission_retries;
mod cgroups;
pub(crate) mod common;
pub mod destination;
pub mod frozen;
mod homecoming;
pub mod machine;
pub mod obstacles;
mod operations;
pub mod parked;
pub mod restart_probe;
pub mod source;
mod staging;
pub mod streams;
pub mod survey;
