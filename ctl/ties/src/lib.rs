// SPDX-License-Identifier: GPL-2.0
//! The agent's part in relays: it connects each deputy and each proxy of this host to its other end.
//!
//! All state of a relay is in its two ends (see [`pmig_relay`]). The agent keeps one `record` for each local end, so
//! that the next agent finds it, and one thread: `home` for a deputy, `remote` for a proxy. The proxy's agent
//! connects, and a `carrier` copies frames in both directions, unless they take a [`direct`] link.
//! [`transition`] starts and ends relays at the commit, and [`homecoming`] suspends one whose process arrives.
//! [`homefs`] does the same for served directories. Only `liveness` says that an end has died, and [`failures`] tells
//! the user. Services and containers have [`forwarding`] instead.
#![forbid(unsafe_code)]

// Each paragraph is a floor, which imports only from those before it.
mod carrier;
pub mod failures;
mod liveness;
mod record;

pub mod forwarding_table;

pub mod table;

pub mod agent;
pub mod caller;
pub mod homecoming;
pub mod locks;
pub mod tmp_archive;

pub mod calls;
pub mod forwarding;
mod suspend;
pub mod whereabouts;

pub mod direct;
pub mod homefs;

mod home;
mod remote;

pub mod requests;
pub mod service;
pub mod transition;

#[cfg(test)]
#[path = "../../tests/released/covers.rs"]
mod covers;
#[cfg(test)]
#[path = "../../tests/released/private_types.rs"]
mod golden;
#[cfg(test)]
#[path = "../../tests/released/records.rs"]
mod released_records;
