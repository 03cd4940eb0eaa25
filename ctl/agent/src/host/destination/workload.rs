// SPDX-License-Identifier: GPL-2.0
//! The destination's admission checks for a workload's packages, surroundings and data.

use crate::host::machine::HostMachine;
use crate::machine::Machine;
use crate::survey::Survey;
use pmig_discovery::surroundings;
use pmig_host::found::Found;
use pmig_runtime::lifecycle;
use pmig_state::image::data;
use pmig_state::image::inet::address_of;
use pmig_state::image::tree::Tree;
use pmig_switchover::Workloads;
use std::io;
use std::net::IpAddr;

/// Returns the refusals for missing packages, which explain all other obstacles.
pub(super) fn missing_packages(tree: &Tree) -> io::Result<Vec<Found>> {
    data::workload(tree).map_or(Ok(Vec::new()), surroundings::missing_packages)
}

/// Returns the refusals for what it would notice of this host.
pub(super) fn check_surroundings(machine: &HostMachine, tree: &Tree) -> io::Result<Vec<Found>> {
    let Some(workload) = data::workload(tree).filter(|own| own.surroundings.is_some()) else {
        return Ok(Vec::new());
    };
    surroundings::compare(workload, &moving_addresses(tree), &machine.inhabitants()?)
}

/// Returns the risks for the ports of a job.
pub(super) fn check_ports(survey: &Survey, tree: &Tree) -> io::Result<Vec<Found>> {
    if survey.ports.is_empty() {
        return Ok(Vec::new());
    }
    let source = serde_json::from_slice(&survey.ports)?;
    surroundings::compare_job(&source, &moving_addresses(tree), survey.user.is_empty())
}

fn moving_addresses(tree: &Tree) -> Vec<IpAddr> {
    let moving = tree.addresses.iter();
    moving
        .map(|moved| address_of(moved.family.get(), moved.address))
        .collect()
}

/// Returns the obstacles to its data. The engine of a container must be there.
pub(super) fn check_data(machine: &HostMachine, tree: &Tree) -> io::Result<Vec<Found>> {
    let Some(mut workload) = data::workload(tree).cloned() else {
        return Ok(Vec::new());
    };
    let mut found = Vec::new();
    if let Some(image) = &tree.container {
        // The note makes the source offer the container again, without that item.
        if lifecycle::data::archived_root(image)?.is_some() {
            lifecycle::data::archive_root(&mut workload, &mut found);
        }
        lifecycle::data::relocate(image, &mut workload)?;
    }
    let state = machine
        .state_directory()
        .ok_or_else(|| io::Error::other("this agent has no state directory"))?;
    found.extend(pmig_discovery::missing_mounts(&workload)?);
    found.extend(Workloads::new(state).check(&workload)?);
    Ok(found)
}
