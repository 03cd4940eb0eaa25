// SPDX-License-Identifier: GPL-2.0
//! podman containers.
//!
//! podman recreates the container with the same ID, addresses and settings; `CONTAINERS_CONF_OVERRIDE` makes it leave
//! the processes to pmig. The writable overlayfs layer with its whiteouts, the volumes and `/dev/shm` are copied. The
//! vessels write to conmon's pipes. At the end the placeholder init that the OCI runtime started exits, and the
//! runtime's state refers to the restored init.
//!
//! On the source conmon is killed before the frozen copy, so that nothing restarts the container. podman then removes
//! it.

pub(crate) mod adapter;
mod archive;
pub mod container;
pub mod created_container;
pub mod image;
pub mod runtime_override;
