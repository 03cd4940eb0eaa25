// SPDX-License-Identifier: GPL-2.0
//! Tests of the cluster's decisions, alone and in a seeded simulation.
#![allow(clippy::unwrap_used)]

mod decisions;
mod gossip;
mod scale;
mod simulation;
