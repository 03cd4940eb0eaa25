// SPDX-License-Identifier: GPL-2.0
//! What all container engines share. Each implements [`engine::Engine`].
//!
//! On the destination the engine creates the container as it always does: namespaces, mounts, cgroup, network, standard
//! streams and monitor. Only its init process is a *placeholder*, which runs no instruction of the program. The module
//! turns that very process into the first vessel, so the engine supervises the restored init without being told.
//!
//! On the source the engine is kept from restarting the container before the commit, and [removes](crate::lifecycle::removal) it afterwards.

pub(crate) mod account;
pub mod baseline;
pub(crate) mod clients;
pub(crate) mod directories;
pub(crate) mod engine;
pub mod failures;
pub(crate) mod fence;
pub mod foreground;
pub(crate) mod http;
pub mod image;
pub(crate) mod json;
pub mod layer;
pub mod log;
pub(crate) mod log_stream;
pub(crate) mod networks;
pub mod oci;
pub mod replicas;
pub(crate) mod rollback;
pub mod transfer;
pub(crate) mod volumes;
pub(crate) mod workspace;
pub mod wrapper;
