// SPDX-License-Identifier: GPL-2.0
//! The agent: runs migrations, commits them, and keeps the journal and the history.
#![forbid(unsafe_code)]

pub mod agent;
pub mod api;
pub mod client;
pub mod commit;
pub mod config;
pub mod drain;
pub mod events;
pub mod fake;
pub mod history;
pub mod host;
pub mod journal;
pub mod machine;
pub mod migrate;
pub mod peer;
pub mod peers;
pub mod policy;
pub mod registry;
pub mod requests;
