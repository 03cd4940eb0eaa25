// SPDX-License-Identifier: GPL-2.0
//! Finds the data of a service or container, and its [`surroundings`].
//!
//! Facts are gathered first: processes, mounts and the unit's properties. The rules are functions of those and of a root
//! directory. They make claims on paths, which are then merged into items, measured, and checked for doubt.
#![forbid(unsafe_code)]

// Each paragraph is a floor, which imports only from those before it.
mod firewall;
mod layout;
mod mentions;
mod mounts;

mod host;
mod processes;

mod changes;
mod claim;
mod declarations;
mod dpkg;
mod remote;
mod tree;

mod doubt;
mod service;
mod system_files;

mod evidence;
pub mod surroundings;

mod areas;

mod unclaimed;

mod late_writes;

mod discovered;

mod items;

mod workloads;

#[cfg(test)]
mod tests;

pub use firewall::Openings;
pub use late_writes::LateWrites;

use crate::host::on_host;
use crate::processes::Processes;
pub use discovered::join_surroundings;
pub use discovered::reconcile_group;
pub use discovered::Discovery;
pub use discovered::Overrides;
use pmig_host::found::Found;
use pmig_host::workload::DataItem;
use pmig_host::workload::Workload;
use pmig_runtime::systemd::manager;
use pmig_runtime::systemd::manager::Manager;
use std::io;
use std::path::Path;
use std::path::PathBuf;

/// Finds the data of the service `unit`, whose running processes are `pids`.
pub fn of_service(unit: &str, pids: &[u32], overrides: &Overrides) -> io::Result<Discovery> {
    on_host(|host| {
        let processes = Processes::gather(pids, Some(unit), &overrides.group, &host.mounts)?;
        let query = |unit: &str| {
            let mut found = manager::properties(Some(unit), service::PROPERTIES)?;
            let home = Manager::of(unit).home()?;
            found.extend(home.map(|home| (service::HOME.into(), home.display().to_string())));
            Ok(found)
        };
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
