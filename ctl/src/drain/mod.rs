// SPDX-License-Identifier: GPL-2.0
//! Drain: migrates all movable processes off a host.
//!
//! [`select`] chooses the processes, without I/O. [`Drain`] checks each of them, produces the plan, migrates them one
//! after another, and reports what stayed and why.
#![forbid(unsafe_code)]

mod cordon;
mod infrastructure;
mod report;
mod run;
mod selection;

pub use cordon::Cordon;
pub use report::DrainReport;
pub use report::Item;
pub use report::Outcome;
pub use run::Drain;
pub use run::Host;
pub use selection::is_system_daemon;
pub use selection::select;
pub use selection::Choice;
pub use selection::Criteria;
pub use selection::LeftAlone;
