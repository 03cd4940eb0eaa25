// SPDX-License-Identifier: GPL-2.0
//! Connections between agents: transports, the cluster's certificates, and the control link of a migration.
#![forbid(unsafe_code)]

pub mod cancel;
pub mod link;
pub mod transport;
pub mod trust;
