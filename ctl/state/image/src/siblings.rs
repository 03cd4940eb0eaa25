// SPDX-License-Identifier: GPL-2.0
//! The sockets whose peer is in another member of the group.

use crate::data;
use crate::inet::address_of;
use crate::socket_states::Link;
use crate::tree::Tree;
use pmig_host::workload::Member;
use std::net::IpAddr;

/// Returns the links of the sockets that the tree still has.
pub fn links(tree: &Tree) -> impl Iterator<Item = (u32, Link)> + '_ {
    let all = tree.socket_links.iter();
    all.map(|(id, link)| (*id, *link))
        .filter(|(id, _)| tree.knows_socket(*id))
}

/// Returns the link of the socket `id`.
pub fn link(tree: &Tree, id: u32) -> Option<Link> {
    tree.socket_links.get(&id).copied()
}

/// Returns the members of its group, or none if it moves alone.
pub fn group(tree: &Tree) -> &[Member] {
    data::workload(tree).map_or(&[], |workload| &workload.group)
}

/// Returns its index among them.
pub fn index(tree: &Tree) -> Option<usize> {
    let name = &data::workload(tree)?.name;
    group(tree).iter().position(|member| member.name == *name)
}

/// Returns whether addresses may move with it: for its own sockets, or for those of its pod or group.
pub fn has_addresses(tree: &Tree) -> bool {
    !tree.inet_sockets.is_empty() || tree.has_siblings() || !group(tree).is_empty()
}

/// Returns whether it is the one member that removes and assigns the host's addresses. In place, none does.
pub fn assigns_addresses(tree: &Tree) -> bool {
    !data::is_in_place(tree) && index(tree).map_or(!tree.is_follower(), |index| index == 0)
}

/// Returns the host's addresses that move.
pub fn host_addresses(tree: &Tree) -> impl Iterator<Item = IpAddr> + '_ {
    tree.host_addresses()
        .map(|moved| address_of(moved.family.get(), moved.address))
}
