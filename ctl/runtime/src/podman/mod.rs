// SPDX-License-Identifier: GPL-2.0
//! podman containers.
//!
//! `podman container checkpoint` and `restore` recreate the container with the same ID, addresses and settings. During
//! both, pmig's wrapper is the OCI runtime and `criu`. The writable overlayfs layer with its whiteouts, the volumes and
//! `/dev/shm` migrate with the processes.
//!
//! On the source conmon is killed before the frozen copy, so that nothing restarts the container.

mod archive;
pub mod cli;
pub mod container;
mod describe;
pub(crate) mod engine;
mod foreground;
mod kept;
mod networks;
pub mod pod;
pub(crate) mod rootless;
pub(crate) mod runtime_override;
pub(crate) mod unit;
