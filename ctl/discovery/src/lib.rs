// SPDX-License-Identifier: GPL-2.0
//! Finds the data of a service or container.
#![forbid(unsafe_code)]

use pmig_host::found::Found;
use pmig_host::workload::DataItem;
use pmig_host::workload::Workload;
use std::io;
use std::path::PathBuf;

/// What the administrator adds and takes away.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Overrides {
    /// Absolute paths that move.
    pub added: Vec<PathBuf>,
    /// Absolute paths that stay.
    pub excluded: Vec<PathBuf>,
}

/// A workload, with a note for each item and any refusals.
#[derive(Clone, Debug, Default)]
pub struct Discovery {
    /// Without its lineage.
    pub workload: Workload,
    /// The source's obstacles.
    pub found: Vec<Found>,
}

/// Finds the data of the service `unit`, whose running processes are `pids`.
pub fn of_service(_unit: &str, _pids: &[u32], _overrides: &Overrides) -> io::Result<Discovery> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Completes the `candidates` of the container `name`, which have a path, a treatment and a reason.
pub fn of_container(
    _name: &str,
    _pids: &[u32],
    _candidates: Vec<DataItem>,
    _overrides: &Overrides,
) -> io::Result<Discovery> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Returns those of `packages` that are not installed.
pub fn missing_packages(_packages: &[String]) -> io::Result<Vec<String>> {
    Err(io::ErrorKind::Unsupported.into())
}
