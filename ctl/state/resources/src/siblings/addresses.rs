// SPDX-License-Identifier: GPL-2.0
//! The service addresses of workloads.

use crate::inet::capture::listed;
use crate::inet::capture::service_addresses;
use crate::siblings::census::Snapshot;
use pmig_host::addresses;
use pmig_host::workload::Member;
use pmig_image::inet::address_of;
use pmig_image::siblings;
use pmig_image::tree::Tree;
use pmig_wire::inet::MovedAddress;
use std::io;
use std::net::IpAddr;

/// Returns the service addresses on which a member listens, and that nobody else uses. The members' connections come and
/// go, and do not count, so that each member's survey finds the same.
pub fn of_group(group: &[Member]) -> io::Result<Vec<IpAddr>> {
    if group.is_empty() {
        return Ok(Vec::new());
    }
    let mut found = service_addresses(&addresses::all()?)?;
    if !found.is_empty() {
        let snapshot = Snapshot::take(group, None, |_| listed(), |socket| socket.inode)?;
        found.retain(|address| {
            let users = || {
                snapshot
                    .sockets
                    .iter()
                    .filter(|socket| socket.end.ip() == *address && socket.inode != 0)
            };
            users().any(|socket| socket.peer.port() == 0 && snapshot.census.has(socket.inode))
                && users().all(|socket| snapshot.is_inside(socket.inode))
        });
    }
    Ok(found)
}

/// Returns the host's moving addresses at which the tree can be reached.
fn served(tree: &Tree) -> Vec<IpAddr> {
    let sockets = tree
        .inet_sockets
        .iter()
        .filter_map(|end| match tree.network {
            Some(_) => end.outside(),
            None => Some(end.own()),
        });
    let ports = tree
        .container
        .iter()
        .flat_map(|container| container.ports.iter().copied());
    let used: Vec<IpAddr> = sockets
        .chain(ports)
        .filter(|end| end.port() != 0)
        .map(|end| end.ip().to_canonical())
        .collect();
    let is_used = |address: &IpAddr| {
        used.iter()
            .any(|own| own == address || own.is_unspecified())
    };
    siblings::host_addresses(tree).filter(is_used).collect()
}

/// Returns the addresses whose packets the destination blocks until the tree thaws. A member leaves out those that only its
/// siblings use, or it would drop what they send to wake their peers.
pub fn blocked_on_arrival(tree: &Tree) -> Vec<MovedAddress> {
    let mut all = tree.addresses.clone();
    if !siblings::group(tree).is_empty() {
        let served = served(tree);
        all.retain(|moved| {
            !tree.host_addresses().any(|own| own == moved)
                || served.contains(&address_of(moved.family.get(), moved.address))
        });
    }
    all
}

/// Notes in a surveyed workload the moving addresses at which it can be reached.
pub fn remember(tree: &mut Tree) {
    // The destination admits none in the workload of a rootless container.
    let addresses = match tree
        .container
        .as_ref()
        .and_then(|container| container.engine.user())
    {
        Some(_) => Vec::new(),
        None => served(tree),
    };
    if let Some(workload) = &mut tree.workload {
        workload.addresses = addresses;
    }
}
