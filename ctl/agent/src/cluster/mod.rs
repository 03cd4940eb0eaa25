// SPDX-License-Identifier: GPL-2.0
//! This host as a member of its cluster: the I/O around the decisions of [`pmig_cluster`].
//!
//! One thread gossips (`gossip`) and one balances (`balance`). Both only choose: every migration goes through the same
//! admission and commit as one by hand, so stale or wrong gossip cannot lose or double a process.

mod balance;
mod gossip;
mod jobs;
mod metrics;
mod owner;
mod place;
pub(crate) mod processes;
pub(crate) mod requests;
mod seeds;
mod selection;
mod sensor;
mod service;
