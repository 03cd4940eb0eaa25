// SPDX-License-Identifier: GPL-2.0
//! Drain: migrates all movable processes off a host. It runs in `pmigctl`, as a client of the agent.
//!
//! [`selection`] chooses the processes, without I/O. [`run::Drain`] checks each of them, produces the plan,
//! migrates them (one at a time to each destination), and reports what stayed and why.
#![forbid(unsafe_code)]

// Each paragraph is a floor, which imports only from those before it.
pub mod deadline;
pub mod report;
pub mod selection;

pub mod group;
mod infrastructure;
mod logins;

pub mod work;
mod workers;

pub mod run;
