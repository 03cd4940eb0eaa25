// SPDX-License-Identifier: GPL-2.0
//! The decisions of a cluster: who is a member, what each host offers, and where a job should run.
//!
//! Nothing here does I/O or reads a clock, so the agent and the simulation in `tests/` run the same code. Times are
//! durations since any fixed instant.
#![forbid(unsafe_code)]

pub mod balancer;
mod membership;
pub mod offer;
pub mod packet;
pub mod placement;
mod reservations;
pub mod trader;
