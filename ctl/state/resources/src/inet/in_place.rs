// SPDX-License-Identifier: GPL-2.0

//! The addresses and ports at which the peers of a workload wait while its host reboots.

use pmig_image::data;
use pmig_image::tree::Tree;
use pmig_sys::net::ports::Ports;
use pmig_wire::inet::TCP;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::net::SocketAddr;

/// Returns the tree's ends in the host's network namespace that other hosts can reach, each with whether it is of TCP.
fn ends(tree: &Tree) -> impl Iterator<Item = (bool, SocketAddr)> {
    let sockets = tree.inet_sockets.iter().filter_map(|end| {
        let own = match tree.network {
            Some(_) => end.outside()?,
            None => end.own(),
        };
        Some((end.socket.protocol.get() == TCP, own))
    });
    // The engines' descriptions do not keep the protocol.
    let published = tree.container.iter().flat_map(|own| &own.ports);
    sockets
        .chain(published.flat_map(|port| [(true, *port), (false, *port)]))
        .filter(|(_, end)| end.port() != 0 && !end.ip().to_canonical().is_loopback())
}

/// Returns its ports in the host's network namespace, if it is in place.
pub fn ports(tree: &Tree) -> Option<Ports> {
    let mut ports = data::is_in_place(tree).then(Ports::default)?;
    ends(tree).for_each(|(is_tcp, end)| ports.insert(is_tcp, end.port()));
    Some(ports)
}

/// Returns the ports of `trees` by their addresses, of which `None` stands for all. Another address may have sshd on such a port.
pub fn ports_by_address(trees: &[Tree]) -> Vec<(Option<IpAddr>, Ports)> {
    let all = BTreeSet::from_iter(trees.iter().flat_map(ends));
    let wildcards = all
        .iter()
        .filter(|(_, end)| end.ip().to_canonical().is_unspecified());
    let wildcards = BTreeSet::from_iter(wildcards.map(|(is_tcp, end)| (*is_tcp, end.port())));
    let mut sorted = BTreeMap::<_, Ports>::new();
    for (is_tcp, end) in all {
        let address = (!wildcards.contains(&(is_tcp, end.port()))).then(|| end.ip().to_canonical());
        sorted
            .entry(address)
            .or_default()
            .insert(is_tcp, end.port());
    }
    sorted.into_iter().collect()
}

/// Returns the host's addresses that it cannot do without.
pub fn addresses(tree: &Tree) -> BTreeSet<IpAddr> {
    let used: BTreeSet<_> = ends(tree).map(|(_, end)| end.ip().to_canonical()).collect();
    let of_host = pmig_image::siblings::host_addresses(tree);
    of_host.filter(|address| used.contains(address)).collect()
}
