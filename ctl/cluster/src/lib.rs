// SPDX-License-Identifier: GPL-2.0
//! The decisions of a cluster: who is a member, what each host offers, and where a job should run.
//!
//! Nothing here does I/O or reads a clock, so the agent and the simulation in `tests/` run the same code. Times are
//! durations since any fixed instant.
#![forbid(unsafe_code)]

// Each paragraph is a floor, which imports only from those before it.
pub mod offer;

pub mod placement;

pub mod packet;

pub mod balancer;
mod membership;
mod reservations;

pub mod trader;
