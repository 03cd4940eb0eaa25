// SPDX-License-Identifier: GPL-2.0
//! What discovery is told, and what it returns.

use crate::surroundings::References;
use pmig_host::found::Found;
use pmig_host::surroundings::Server;
use pmig_host::workload::Workload;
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
    /// All their items.
    pub claimed_by_group: Vec<PathBuf>,
    /// When a temporary drain has brought it to this host, in seconds since the epoch.
    pub visits_since: Option<i64>,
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
    /// For [`describe`](crate::surroundings::describe).
    pub references: References,
}

/// Names the members of a group as the servers of their endpoints. The socket of a published port is held by the engine.
pub fn join_surroundings(members: &mut [Option<Discovery>]) {
    let mut servers = Vec::new();
    for Discovery { workload, .. } in members.iter().flatten() {
        let listeners = workload.surroundings.iter().flat_map(|own| &own.listeners);
        servers.extend(listeners.map(|endpoint| (endpoint.clone(), workload.name.clone())));
    }
    let all = members.iter_mut().flatten();
    let all = all.filter_map(|member| member.workload.surroundings.as_mut());
    for peer in all.flat_map(|own| &mut own.peers) {
        if let Some((_, name)) = servers.iter().find(|(own, _)| *own == peer.endpoint) {
            peer.server.get_or_insert_with(Server::default).name = name.clone();
        }
    }
}
