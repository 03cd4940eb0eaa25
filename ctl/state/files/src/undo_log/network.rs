// SPDX-License-Identifier: GPL-2.0
//! The network devices and IP addresses of an undo log.

use pmig_host::addresses;
use pmig_host::addresses::InterfaceAddress;
use pmig_image::namespaces::NamespaceImage;
use pmig_image::netns::device_name;
use pmig_image::tree::Tree;
use pmig_sys::setns;
use pmig_wire::namespace::NetworkDevice;
use pmig_wire::namespace::DEVICE_MACVLAN;
use serde::Deserialize;
use serde::Serialize;
use std::net::SocketAddr;

/// The host side of a veth pair or macvlan of the tree's network namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostVeth {
    /// Name of the host end.
    pub end: Vec<u8>,
    /// The bridge that it joins when the processes run.
    pub bridge: Vec<u8>,
    /// The ifindex of the device in the tree's network namespace.
    pub index: u32,
    /// The mode, if the device is a macvlan, which has no host end.
    #[serde(default)]
    pub macvlan: Option<u16>,
    /// The ifindex of the device's bridge in the tree's network namespace, which then has the addresses.
    #[serde(default)]
    pub master: Option<u32>,
}

impl HostVeth {
    /// Returns the host ends of a tree, with the names that they had at capture.
    pub fn of(tree: &Tree) -> Vec<Self> {
        let all = tree.network.iter().flat_map(NamespaceImage::plugged);
        let plug = |one: &NetworkDevice| Self {
            end: device_name(&one.peer).to_vec(),
            bridge: device_name(&one.bridge).to_vec(),
            index: one.index.get(),
            macvlan: (one.flags.get() & DEVICE_MACVLAN != 0).then(|| one.mode.get()),
            master: Some(one.master.get()).filter(|index| *index != 0),
        };
        all.map(plug).collect()
    }
}

/// The NAT mapping of a TCP connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct NatMapping {
    /// The local endpoint, in the network namespace of the processes.
    pub own: SocketAddr,
    /// The remote endpoint.
    pub peer: SocketAddr,
    /// The local endpoint as the peer sees it.
    pub outside: SocketAddr,
    /// Whether the processes opened the connection (SNAT), rather than accepted it (DNAT).
    pub begun_inside: bool,
}

/// Removes addresses from this host, without losing others.
pub fn remove_addresses(all: &[InterfaceAddress]) {
    if all.is_empty() {
        return;
    }
    let done = setns::outside(|| {
        remove_addresses_here(all);
        Ok(())
    });
    if let Err(error) = done {
        tracing::error!(%error, "cannot remove migrated addresses");
    }
}

fn remove_addresses_here(all: &[InterfaceAddress]) {
    let before = addresses::all().unwrap_or_else(|error| {
        tracing::error!(%error, "cannot list the addresses; removing the migrated ones anyway");
        all.to_vec()
    });
    let is_in = |list: &[InterfaceAddress], one: &InterfaceAddress| {
        let mut list = list.iter();
        list.any(|own| (own.address, own.interface) == (one.address, one.interface))
    };
    for one in all.iter().filter(|one| is_in(&before, one)) {
        if let Err(error) = addresses::remove(one) {
            tracing::error!(%error, address = %one.address, "cannot remove a migrated address");
        }
    }
    // Removing a primary address also removes its secondaries, unless `promote_secondaries` is set
    // (net/ipv4/devinet.c).
    let Ok(now) = addresses::all() else { return };
    for one in before
        .iter()
        .filter(|one| !is_in(&now, one) && !is_in(all, one))
    {
        if let Err(error) = addresses::add(one) {
            tracing::error!(%error, address = %one.address, "cannot restore a secondary address");
        }
    }
}
