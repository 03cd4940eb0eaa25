// SPDX-License-Identifier: GPL-2.0
//! Image record of the Podman container that a tree runs as.

use std::net::SocketAddr;
use std::path::PathBuf;

/// A Podman container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerImage {
    /// Container ID: 64 hexadecimal digits.
    pub id: String,
    /// ID of the container image.
    pub image: String,
    /// Its name.
    pub name: String,
    /// Why Podman cannot recreate the container, if it cannot.
    pub odd: Option<String>,
    /// Restart policy (`--restart`).
    pub restart: String,
    /// The names of its volumes.
    pub volumes: Vec<String>,
    /// Published host ports.
    pub ports: Vec<SocketAddr>,
    /// Inode numbers, on the source, of its stdout and stderr pipes; 0 if there is none.
    pub outputs: [u64; 2],
    /// Upper layer of its root overlay on the source. Not encoded.
    pub changes: PathBuf,
}
