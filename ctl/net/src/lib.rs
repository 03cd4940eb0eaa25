// SPDX-License-Identifier: GPL-2.0
//! Connections between agents: transports, the cluster's certificates, and the control link of a migration.
#![forbid(unsafe_code)]

// Each paragraph is a floor, which imports only from those before it.
pub mod trust;

pub mod transport;

pub mod cancel;

pub mod link;
