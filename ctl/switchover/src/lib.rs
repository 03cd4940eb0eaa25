// SPDX-License-Identifier: GPL-2.0
//! Puts a workload's data in place, and records which host owns it.
#![forbid(unsafe_code)]

use pmig_host::found::Found;
use pmig_host::workload::Workload;
use pmig_proto::MigrationId;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::path::PathBuf;

/// The workloads of this host. All methods, and those of its guards, work from any mount namespace.
#[derive(Clone, Debug)]
pub struct Workloads;

impl Workloads {
    /// Refers to the records in the agent's `state` directory.
    pub fn new(_state: &Path) -> Self {
        Self
    }

    /// Adds what this host knows about a workload that runs here, such as its lineage.
    pub fn identify(&self, _workload: &mut Workload) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns the destination's obstacles, and changes nothing.
    pub fn check(&self, _workload: &Workload) -> io::Result<Vec<Found>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Begins an arrival from the host `source`. Managed items have the paths that they will have here.
    pub fn stage(
        &self,
        _migration: MigrationId,
        _workload: &Workload,
        _source: &str,
    ) -> io::Result<ArrivalGuard> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Begins a departure, before the freeze. The workload has only the items that the destination takes.
    pub fn depart(
        &self,
        _migration: MigrationId,
        _workload: &Workload,
        _destination: &str,
    ) -> io::Result<DepartureGuard> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// An arrival, which is rolled back on drop.
#[derive(Debug)]
pub struct ArrivalGuard;

impl ArrivalGuard {
    /// Returns for each item the directory that receives it, unless this host's own copy stays.
    pub fn directories(&self) -> io::Result<Vec<Option<OwnedFd>>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns the role and the staging directory of each managed item.
    pub fn managed(&self) -> Vec<(String, PathBuf)> {
        Vec::new()
    }

    /// Gives the other replicas their paths, after the first round. It is repeated after the last, which may replace single files.
    pub fn install(&mut self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Leaves it to the outcome of the migration. The processes are parked.
    pub fn keep(self) {}
}

/// A departure, which is rolled back on drop.
#[derive(Debug)]
pub struct DepartureGuard;

impl DepartureGuard {
    /// Fences the frozen workload on disk, before the decision is journaled.
    pub fn fence(&mut self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Leaves it to the outcome of the migration. The processes are parked.
    pub fn keep(self) {}
}
