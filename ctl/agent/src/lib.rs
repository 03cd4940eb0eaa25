// SPDX-License-Identifier: GPL-2.0
//! The agent: runs migrations, commits them, and keeps the journal and the history.
//!
//! Everything is synchronous. Each role of a migration is one straight-line `run` (see [`migrate`]) on its own thread,
//! because calls into the kernel module block. Other threads reach a running migration only through its `Cancel`.
#![forbid(unsafe_code)]

// Each paragraph is a floor, which imports only from those before it.
mod clock;
pub mod config;
pub mod cordon;
pub mod faults;
pub mod history;
pub mod plumbing;
pub mod retry;
mod shares;
mod siblings;
mod survey;
pub mod tickets;

pub mod membership;
mod registry;

pub mod api;

pub mod journal;
pub mod options;
mod policy;
mod residents;

pub mod client;
mod events;
mod plan;

mod remedies;
mod risks;

mod machine;

pub mod fake;
mod shared;

pub mod agent;

mod loading;
pub mod peer;
mod users;

pub mod commit;
mod ties;
pub mod way_back;

pub mod host;

mod away;
mod renumbering;
mod ticketing;

mod migrate;

pub mod explain;
mod watch;

pub mod checkpoint;
mod recall;

mod cluster;
pub mod reboot;

mod migrate_order;

mod peers;

pub mod requests;

mod service;

#[cfg(test)]
#[path = "../../tests/released/covers.rs"]
mod covers;

#[cfg(test)]
#[path = "../../tests/released/private_types.rs"]
mod golden;
#[cfg(test)]
#[path = "../../tests/released/records.rs"]
mod released_records;

/// The release and the commit of this build, such as `0.4.0+1234.g0123abcd`.
pub const VERSION: &str = env!("PMIG_VERSION");
