// SPDX-License-Identifier: GPL-2.0

//! Makes some of the checkpoints of a group a group of their own.

use pmig_image::data;
use pmig_image::socket_states::Link;
use pmig_image::tree::Tree;
use std::collections::HashSet;

/// Leaves `trees` only their links to each other. A socket whose peer is missing finds that closed.
pub fn keep_links(trees: &mut [&mut Tree]) {
    let names: HashSet<String> = trees
        .iter()
        .filter_map(|tree| Some(data::workload(tree)?.name.clone()))
        .collect();
    let links = trees
        .iter()
        .flat_map(|tree| tree.socket_links.values().copied());
    let (mut offered, mut taken) = (HashSet::new(), HashSet::new());
    for link in links {
        match link {
            Link::Creates(inode) => offered.insert(inode),
            Link::Takes(inode) => taken.insert(inode),
            Link::Inet | Link::SendsTo(_) => false,
        };
    }
    let sockets = trees.iter().flat_map(|tree| {
        tree.unix_sockets
            .iter()
            .filter_map(|end| tree.file(end.id()))
    });
    let sockets: HashSet<u64> = sockets.map(|of| of.file.inode.get()).collect();
    for tree in trees {
        if let Some(workload) = &mut tree.workload {
            workload.group.retain(|member| names.contains(&member.name));
        }
        tree.socket_links.retain(|_, link| match link {
            Link::Inet => true,
            Link::Creates(inode) => taken.contains(inode),
            Link::Takes(inode) => offered.contains(inode),
            Link::SendsTo(inode) => sockets.contains(inode),
        });
    }
}
