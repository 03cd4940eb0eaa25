// SPDX-License-Identifier: GPL-2.0
//! The ties of a service or container, which gets [forwarders](pmig_relay::forwarder) instead of a deputy and a proxy.
//!
//! [`capture`] runs on the complete image, so a workload without such connections pays nothing. Its listeners move like any
//! socket, and the source keeps the originals. [`restore`] creates the new ends, and [`delivery`] those of later clients.
//! [`flows`] has those of UDP clients. [`transplant`] takes a connection out of a container's network namespace.

pub mod capture;
pub mod delivery;
pub mod flows;
pub mod port;
pub mod restore;
mod routes;
pub mod transplant;
