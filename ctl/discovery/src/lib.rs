// SPDX-License-Identifier: GPL-2.0
//! Finds the data of a service or container, and its [`surroundings`].
//!
//! Facts are gathered first: processes, mounts and the unit's properties. The rules are functions of those and of a root
//! directory. They make claims on paths, which are then merged into items, measured, and checked for doubt.
#![forbid(unsafe_code)]

mod claim;
mod declarations;
mod doubt;
mod dpkg;
mod firewall;
mod host;
mod items;
mod layout;
mod mentions;
mod mounts;
mod processes;
mod remote;
mod service;
pub mod surroundings;
mod system_files;
#[cfg(test)]
mod tests;
mod tree;
mod unclaimed;
mod workloads;

pub use firewall::Openings;
pub use unclaimed::reconcile_group;

use crate::host::Host;
use crate::mounts::Mounts;
use crate::processes::Processes;
use crate::surroundings::References;
use nix::unistd::geteuid;
use pmig_host::found::Found;
use pmig_host::workload::DataItem;
use pmig_host::workload::Workload;
use pmig_runtime::systemd::manager;
use pmig_sys::setns;
use std::io;
use std::path::Path;
use std::path::PathBuf;

/// What the administrator adds and takes away, and what its group changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Overrides {
    /// Absolute paths that move.
    pub added: Vec<PathBuf>,
    /// Absolute paths that stay.
    pub excluded: Vec<PathBuf>,
    /// The cgroups of the workloads that move with it, and so put nothing in doubt.
    pub group: Vec<String>,
    /// The items that those write.
    pub written_by_group: Vec<PathBuf>,
    /// Whether the contents of the items are left unread, and unclaimed data is not searched for.
    pub skips_digests: bool,
}

/// A workload, with a note for each item and any refusals.
#[derive(Clone, Debug, Default)]
pub struct Discovery {
    /// Without its lineage.
    pub workload: Workload,
    /// The source's obstacles.
    pub found: Vec<Found>,
    /// The PID of each other process that has a share in an item, with the path of that.
    pub sharers: Vec<(u32, PathBuf)>,
    /// For [`surroundings::describe`].
    pub references: References,
}

/// Finds the data of the service `unit`, whose running processes are `pids`.
pub fn of_service(unit: &str, pids: &[u32], overrides: &Overrides) -> io::Result<Discovery> {
    on_host(|host| {
        let processes = Processes::gather(pids, Some(unit), &overrides.group, &host.mounts)?;
        let query = |unit: &str| manager::properties(Some(unit), service::PROPERTIES);
        manager::with_one_connection(|| {
            workloads::service(host, &processes, unit, query, overrides)
        })
    })
}

/// Completes the `candidates` of the container `name`, which have a path, a treatment and a reason.
pub fn of_container(
    name: &str,
    pids: &[u32],
    candidates: Vec<DataItem>,
    overrides: &Overrides,
) -> io::Result<Discovery> {
    on_host(|host| {
        let processes = Processes::gather(pids, None, &overrides.group, &host.mounts)?;
        workloads::container(host, &processes, name, candidates, overrides)
    })
}

/// Returns the outermost local directories and files that have data outside the trees whose root `is_claimed`.
pub fn unclaimed_data(is_claimed: impl Fn(&Path) -> bool + Sync) -> io::Result<Vec<PathBuf>> {
    on_host(|host| unclaimed::of_host(host, &is_claimed))
}

/// Refuses each network or FUSE file system of `workload` that this host lacks.
pub fn missing_mounts(workload: &Workload) -> io::Result<Vec<Found>> {
    if workload.remote_mounts.is_empty() {
        return Ok(Vec::new());
    }
    on_host(|host| remote::missing(host, &workload.remote_mounts))
}

/// Runs `work` in the host's namespaces, whichever the caller has entered.
fn on_host<T: Send>(work: impl FnOnce(&Host) -> io::Result<T> + Send) -> io::Result<T> {
    let run = || work(&Host::new(Path::new("/"), Mounts::of("thread-self")?)?);
    match geteuid().is_root() {
        true => setns::outside(run),
        false => run(),
    }
}
