// SPDX-License-Identifier: GPL-2.0
//! What discovery is told, and what it returns.

use crate::late_writes::LateWrites;
use crate::surroundings::References;
use crate::unclaimed::REASON;
use pmig_core::obstacle::source::DATA_UNCLAIMED;
use pmig_host::found::Found;
use pmig_host::surroundings::Server;
use pmig_host::surroundings::StayingFile;
use pmig_host::workload::DataItem;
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
    /// Whether a freeze will follow that needs [`Discovery::late_writes`].
    pub watches: bool,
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
    /// For a service, if the overrides ask for it.
    pub late_writes: Option<LateWrites>,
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

/// Drops what a member of a group has found unclaimed, if another member claims it.
pub fn reconcile_group(members: &mut [Option<Discovery>]) {
    let items = members
        .iter()
        .flatten()
        .flat_map(|member| &member.workload.items);
    let claimed: Vec<DataItem> = items
        .filter(|item| item.reason != REASON)
        .cloned()
        .collect();
    let moving = members
        .iter()
        .flatten()
        .flat_map(|member| &member.workload.items);
    let moving = Vec::from_iter(moving.map(|item| item.path.clone()));
    let is_about = |note: &Found, item: &DataItem| {
        note.object
            .starts_with(&format!("{} (", item.path.display()))
    };
    for Discovery {
        workload,
        found,
        late_writes,
        ..
    } in members.iter_mut().flatten()
    {
        if let Some(late_writes) = late_writes {
            late_writes.known.extend_from_slice(&moving);
        }
        let is_settled = |item: &mut DataItem| {
            item.reason == REASON && claimed.iter().any(|other| other.covers(&item.path))
        };
        for item in workload.items.extract_if(.., is_settled) {
            found.retain(|note| !is_about(note, &item));
        }
        found.retain(|note| {
            note.obstacle.code != DATA_UNCLAIMED.code
                || !claimed.iter().any(|item| is_about(note, item))
        });
        if let Some(surroundings) = &mut workload.surroundings {
            let stays = |file: &StayingFile| !claimed.iter().any(|item| item.covers(&file.path));
            surroundings.files.retain(stays);
        }
    }
}
