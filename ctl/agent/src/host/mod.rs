// SPDX-License-Identifier: GPL-2.0
//! The real `Machine`: the kernel module, `/proc` and vessels, the new processes that migrated ones are restored into
//! ([`pmig_state::restorer`]).

pub(crate) mod common;
pub(crate) mod destination;
pub mod machine;
mod operations;
pub(crate) mod parked;
pub mod restart_probe;
mod set_aside;
pub(crate) mod source;
pub(crate) mod streams;
mod surroundings;
