// SPDX-License-Identifier: GPL-2.0
//! Checks the bridges of a system container, before its root file system is copied.

use crate::netns::configuration;
use crate::netns::devices;
use nix::sched::CloneFlags;
use pmig_core::obstacle::destination;
use pmig_host::addresses;
use pmig_host::found::Found;
use pmig_host::view;
use pmig_image::data;
use pmig_image::netns::device_name;
use pmig_image::tree::Tree;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs::tasks;
use pmig_sys::setns;
use pmig_wire::namespace::DEVICE_CLOSED;
use std::collections::HashSet;
use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd;

/// Returns the obstacles to connecting the container on this host.
pub fn obstacles(tree: &Tree) -> io::Result<Vec<Found>> {
    let (Some(network), mut found) = (
        tree.system_container().and(tree.network.as_ref()),
        Vec::new(),
    ) else {
        return Ok(Vec::new());
    };
    for one in network.plugged() {
        let name = String::from_utf8_lossy(device_name(&one.bridge));
        // Its engine finds or creates a bridge that has its gateway.
        let is_provided = data::workload(tree)
            .is_some_and(|workload| workload.networks.iter().any(|network| network.name == name));
        let bridge = devices::bridge(name.as_bytes())?;
        if bridge.is_none() && !is_provided {
            found.push(Found::new(&destination::BRIDGE_MISSING, name));
            continue;
        }
        // Behind a bridge without an uplink, such as lxcbr0, the host is the router and has leased the addresses.
        if one.flags.get() & DEVICE_CLOSED == 0 {
            continue;
        }
        let (here, setup) = (
            addresses::all()?,
            configuration::on_device(&network.setup, one.index.get()),
        );
        let is_routers = |gateway: &IpAddr| {
            is_provided
                || here
                    .iter()
                    .any(|own| (Some(own.interface), own.address) == (bridge, *gateway))
        };
        for gateway in
            configuration::gateways(&setup).filter(|own| !is_link_local(own) && !is_routers(own))
        {
            found.push(Found::new(
                &destination::CONTAINER_NETWORK,
                format!("the container (its gateway is {gateway} on {name})"),
            ));
        }
        let taken = addresses_of_namespaces()?;
        let own = configuration::addresses(&setup).filter(|own| taken.contains(own));
        found.extend(own.map(|own| Found::new(&destination::ADDRESS_TAKEN, own)));
    }
    Ok(found)
}

/// Router advertisements replace such a gateway.
fn is_link_local(address: &IpAddr) -> bool {
    matches!(address, IpAddr::V6(own) if own.is_unicast_link_local())
}

/// Returns the addresses in all network namespaces that have a process.
fn addresses_of_namespaces() -> io::Result<HashSet<IpAddr>> {
    let (mut seen, mut all) = (HashSet::new(), HashSet::new());
    for pid in tasks::processes()? {
        let pid = pid?;
        if !seen.insert(view::namespace_of(pid, "net")?) {
            continue;
        }
        if let Some(network) =
            setns::file(&pid.to_string(), CloneFlags::CLONE_NEWNET).unless_unreadable()?
        {
            all.extend(
                setns::within(network.as_fd(), addresses::all)?
                    .into_iter()
                    .map(|one| one.address),
            );
        }
    }
    Ok(all)
}
