// SPDX-License-Identifier: GPL-2.0
//! Image records of the systemd service that a tree runs as.

/// A systemd service whose main process is in the tree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceImage {
    /// The name of its unit.
    pub name: String,
    /// PID of the main process.
    pub main: u32,
    /// The tree lacks some processes of the service, or contains others too.
    pub is_parted: bool,
}
