// SPDX-License-Identifier: GPL-2.0
//! Drain: migrates all movable processes off a host.
//!
//! [`selection::select`] chooses the processes, without I/O. [`run::Drain`] checks each of them, produces the plan,
//! migrates them (one at a time to each destination), and reports what stayed and why.

pub mod cordon;
pub mod deadline;
pub mod group;
pub mod infrastructure;
pub(crate) mod logins;
pub mod report;
pub mod run;
pub mod selection;
pub mod tickets;
pub(crate) mod workers;
