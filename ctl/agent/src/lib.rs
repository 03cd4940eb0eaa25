// SPDX-License-Identifier: GPL-2.0
//! The agent: runs migrations, commits them, and keeps the journal and the history.
//!
//! Everything is synchronous. Each role of a migration is one straight-line `run` (see [`migrate`]) on its own thread,
//! because calls into the kernel module block. Other threads reach a running migration only through its `Cancel`.
#![forbid(unsafe_code)]

pub mod agent;
pub mod api;
pub mod checkpoint;
pub mod client;
pub mod cluster;
pub mod commit;
pub mod config;
pub mod drain;
pub mod events;
pub mod fake;
pub mod faults;
#[cfg(test)]
mod golden;
pub mod history;
pub mod host;
pub mod journal;
pub mod machine;
pub mod migrate;
mod migrate_order;
pub mod options;
pub mod peer;
pub mod peers;
pub mod policy;
mod process;
pub mod registry;
pub mod requests;
mod service;
mod shares;
pub mod survey;
pub mod ties;
mod users;
mod watch;

/// The release and the commit of this build, such as `0.4.0+1234.g0123abcd`.
pub const VERSION: &str = env!("PMIG_VERSION");
