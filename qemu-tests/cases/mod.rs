// SPDX-License-Identifier: GPL-2.0

//! The guest tests. A file for each subject; its `cases` function lists its tests, whose names read as promises.

use anyhow::ensure;
use anyhow::Result;
use qemu_tests::Case;

mod balancing;
mod bpf;
mod calls;
mod checkpoints;
mod cluster;
mod config;
mod containers;
mod copies;
mod cost;
mod cpus;
mod datagrams;
mod destination;
mod directories;
mod docker;
mod drain;
mod endurance;
mod everyday;
mod fault_points;
mod faults;
mod features;
mod file_states;
mod frozen;
mod home;
mod hostile;
mod hundred;
mod in_place;
mod landlock;
mod login_node;
mod memory;
mod merge_tier;
mod module;
mod mqueue;
mod namespaces;
mod networks;
mod objects;
mod old_series;
mod operations;
mod outages;
mod podman;
mod prebuilt;
mod prediction;
mod probe;
mod procfs_state;
mod program_trees;
mod programs;
mod races;
mod refusals;
mod relations;
mod releases;
mod remapping;
mod rings;
mod rootless;
mod scale;
mod servers;
mod services;
mod sites;
mod soak;
mod socket_states;
mod sockets;
mod specification;
mod ssh;
mod stock;
mod strategies;
mod system_containers;
mod sysv;
mod tcp_states;
mod thp;
mod trace;
mod transfer_size;
mod triggers;
mod trust;
mod upgrades;
mod usability;
mod users;
mod workload;

/// Fails if a program sees something else than before, and says which lines differ.
fn same(before: &str, after: &str) -> Result<()> {
    let only = |of: &str, other: &str| {
        let is_new = |line: &&str| !other.lines().any(|one| one == *line);
        of.lines().filter(is_new).collect::<Vec<_>>().join("\n")
    };
    ensure!(
        before == after,
        "gone: {}\nnew: {}",
        only(before, after),
        only(after, before)
    );
    Ok(())
}

/// All tests, in the order in which they run.
pub(crate) fn all() -> Result<Vec<Case>> {
    let mut cases = Vec::new();
    cases.extend(cluster::cases());
    cases.extend(module::cases());
    cases.extend(specification::cases());
    // Long ones first: at the end most processors would have nothing to do beside them.
    cases.extend(endurance::cases());
    cases.extend(stock::cases());
    cases.extend(file_states::cases());
    cases.extend(everyday::cases());
    cases.extend(features::cases());
    cases.extend(namespaces::cases());
    cases.extend(networks::cases());
    cases.extend(containers::cases());
    cases.extend(podman::cases());
    cases.extend(docker::cases());
    cases.extend(rootless::cases());
    cases.extend(system_containers::cases());
    cases.extend(memory::cases());
    cases.extend(strategies::cases());
    cases.extend(transfer_size::cases());
    cases.extend(in_place::cases());
    cases.extend(prebuilt::cases());
    cases.extend(rings::cases());
    cases.extend(calls::cases());
    cases.extend(copies::cases());
    cases.extend(directories::cases());
    cases.extend(home::cases());
    cases.extend(balancing::cases());
    cases.extend(checkpoints::cases());
    cases.extend(trace::cases());
    cases.extend(trust::cases());
    cases.extend(ssh::cases());
    cases.extend(users::cases());
    cases.extend(config::cases());
    cases.extend(hostile::cases());
    cases.extend(cpus::cases());
    cases.extend(releases::cases());
    cases.extend(upgrades::cases());
    cases.extend(operations::cases());
    cases.extend(sockets::cases());
    cases.extend(tcp_states::cases());
    cases.extend(datagrams::cases());
    cases.extend(servers::cases());
    cases.extend(sysv::cases());
    cases.extend(mqueue::cases());
    cases.extend(bpf::cases());
    cases.extend(programs::cases());
    cases.extend(program_trees::cases());
    cases.extend(refusals::cases());
    cases.extend(destination::cases());
    cases.extend(prediction::cases());
    cases.extend(cost::cases());
    cases.extend(scale::cases());
    cases.extend(probe::cases());
    cases.extend(services::cases());
    cases.extend(drain::cases());
    cases.extend(outages::cases());
    cases.extend(sites::cases());
    cases.extend(login_node::cases());
    cases.extend(hundred::cases());
    cases.extend(faults::cases());
    cases.extend(fault_points::cases());
    cases.extend(soak::cases());
    cases.extend(frozen::cases());
    cases.extend(races::cases());
    cases.extend(relations::cases());
    cases.extend(remapping::cases());
    cases.extend(procfs_state::cases());
    cases.extend(landlock::cases());
    cases.extend(triggers::cases());
    cases.extend(usability::cases());
    cases.extend(socket_states::cases());
    merge_tier::select(old_series::mark(cases)?)
}
