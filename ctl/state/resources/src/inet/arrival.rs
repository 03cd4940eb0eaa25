// SPDX-License-Identifier: GPL-2.0
//! The addresses and conntrack entries that the destination adds at the thaw.

use crate::inet::conntrack::plain;
use pmig_files::undo_log::network::NatMapping;
use pmig_host::addresses;
use pmig_host::addresses::InterfaceAddress;
use pmig_host::error::VesselError;
use pmig_image::inet::address_of;
use pmig_image::inet::InetSocketImage;
use pmig_image::tree::Tree;
use pmig_sys::setns;
use pmig_wire::inet::BEGUN_INSIDE;
use pmig_wire::record::Kind;
use std::collections::HashSet;
use std::net::IpAddr;

/// Returns the addresses that move to this host, each with the interface that gets it.
pub(crate) fn arriving(tree: &Tree) -> Result<Vec<InterfaceAddress>, VesselError> {
    // The addresses of a private network namespace are already set up there.
    if tree.host_addresses().next().is_none() || pmig_image::data::is_in_place(tree) {
        return Ok(Vec::new());
    }
    let here = setns::outside(addresses::all);
    let here = here.map_err(VesselError::agent("list the addresses of this host"))?;
    let come = tree.host_addresses().map(|one| {
        let address = address_of(one.family.get(), one.address);
        let interface = addresses::interface_for(&here, address);
        let interface = interface.ok_or(VesselError::Incomplete(Kind::MovedAddress))?;
        Ok(InterfaceAddress {
            address,
            prefix: one.prefix.get() as u8,
            interface,
            is_secondary: true,
        })
    });
    come.collect()
}

/// Returns the conntrack NAT entries that let peers reach the connections at the addresses that move to this host.
pub(crate) fn translations(tree: &Tree) -> Vec<NatMapping> {
    let come = tree.host_addresses();
    let come = come.map(|one| address_of(one.family.get(), one.address));
    let come: HashSet<IpAddr> = come.collect();
    let of = |end: &InetSocketImage| {
        let outside = end.outside().filter(|own| come.contains(&own.ip()))?;
        let flags = end.translation.as_ref()?.flags.get();
        Some(NatMapping {
            own: plain(end.own()),
            peer: plain(end.peer()),
            outside,
            begun_inside: flags & BEGUN_INSIDE != 0,
        })
    };
    tree.inet_sockets.iter().filter_map(of).collect()
}
