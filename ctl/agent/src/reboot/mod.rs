// SPDX-License-Identifier: GPL-2.0

//! Carries the server's work through a reboot: a group of checkpoints with one freeze, one commit and one thaw.
//!
//! [`record`] is written first, and from then on every boot ends in [`boot::finish`], which starts what has not been restored
//! and needs neither the agent nor the module.
//!
//! Through a spare, the saved work is restored by the boot of a twin ([`pmig_twin`]), and comes back the same way. `calls.rs` says
//! who owns it at each step.

// Each paragraph is a floor, which imports only from those before it.
mod files;
pub mod outcome;

mod members;
pub mod record;
mod trial;

pub mod away;
mod calls;
mod server;

pub mod boot;
mod local_clients;
mod rounds;

mod fetch;

pub(crate) mod resume;
pub mod save;
pub(crate) mod spare;

pub(crate) mod recall;
mod twin_plan;

mod departure;

pub(crate) mod requests;
