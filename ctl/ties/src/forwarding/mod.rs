// SPDX-License-Identifier: GPL-2.0
//! Forwards the clients of a service or container from its old host.
//!
//! ```text
//! client ── forwarder ── agent (outlet) ═══ TLS ═══ agent (inlet) ── forwarder ── workload
//! ```
//!
//! The old host's agent has the listeners, and offers each new client to the new host's, which connects it to the workload.
//! Both then give their end to a [`forwarder`], which outlives them. None runs until there is a connection,
//! except for a [`standby`] during a migration.
//! The agents carry [`datagrams`] themselves.
//!
//! To a later migration a forwarder is a peer like any other. So a connection passes through each host that it has seen,
//! while new clients go straight to the present one.
//!
//! New clients are refused while the old host's agent is down, for a moment after systemd has removed a socket's directory, and on a
//! published port while the engine removes or creates the container. When a service with a socket unit comes back, its ports are closed
//! until systemd has started that unit. New clients then wait for the end of the migration, and are reset if it fails.

mod datagrams;
mod forwarder;
pub mod inlet;
pub(crate) mod outlet;
mod ports;
mod protocol;
pub mod requests;
pub mod standby;
pub mod takeover;
#[cfg(test)]
mod tests;
pub mod transition;
