// SPDX-License-Identifier: GPL-2.0
//! The destination's admission checks for IP sockets and their addresses.

use crate::inet::binding::interface_of;
use crate::inet::binding::socket_address;
use crate::inet::binding::Port;
use crate::netns::devices;
use crate::service::activation;
use libc::IPV6_FREEBIND;
use pmig_core::obstacle::destination;
use pmig_host::addresses;
use pmig_host::found::Found;
use pmig_host::report::Report;
use pmig_image::inet::address_of;
use pmig_image::inet::InetSocketImage;
use pmig_image::namespaces::NamespaceImage;
use pmig_image::netns::device_name;
use pmig_image::tree::Tree;
use pmig_proto::Subject;
use pmig_sys::net;
use pmig_sys::setns;
use pmig_wire::inet::property;
use pmig_wire::inet::state;
use pmig_wire::inet::FILTER;
use pmig_wire::inet::TCP;
use pmig_wire::inet::UDP;
use pmig_wire::namespace::DEVICE_MACVLAN;
use std::io;
use std::os::fd::AsFd;

/// Probes with a temporary socket that has the same options, since they decide whether the port can be shared.
fn attempt(end: &InetSocketImage, port: Port) -> io::Result<()> {
    let (family, protocol) = (end.socket.family.get() as i32, end.socket.protocol.get());
    let socket = net::socket(family, end.kind() as i32, protocol as i32)?;
    // A filter does not affect binding.
    let options = end.options.iter();
    for one in options.filter(|one| !one.is(libc::SOL_SOCKET, FILTER as i32)) {
        let option = (one.level as i32, one.name as i32);
        net::set_option(socket.as_fd(), option, &one.value)?;
    }
    let freebind = match family {
        libc::AF_INET6 => (libc::IPPROTO_IPV6, IPV6_FREEBIND),
        _ => (libc::IPPROTO_IP, libc::IP_FREEBIND),
    };
    net::set_option(socket.as_fd(), freebind, &1i32.to_ne_bytes())?;
    let interface = interface_of(end)?;
    match port {
        Port::None => Ok(()),
        Port::Fixed(own) => net::bind(socket.as_fd(), &socket_address(own, interface)),
        Port::Any(_) => net::connect(socket.as_fd(), &socket_address(end.peer(), interface)),
    }
}

/// Checks that the addresses can move to this host, and that the interfaces exist and the ports are free.
pub(crate) fn check(tree: &Tree, report: &mut Report) {
    let devices = tree.network.iter().flat_map(NamespaceImage::plugged);
    // An engine plugs the container in itself, and Docker's bridges have other names on each host.
    for one in devices.filter(|_| !tree.has_engines_network()) {
        let bridge = device_name(&one.bridge);
        if one.flags.get() & DEVICE_MACVLAN != 0 {
            if let Ok(None) = setns::outside(|| devices::index_of(bridge)) {
                let name = String::from_utf8_lossy(bridge).into_owned();
                report.add(&destination::INTERFACE_MISSING, name);
            }
            continue;
        }
        if let Ok(None) = setns::outside(|| devices::bridge(bridge)) {
            let name = String::from_utf8_lossy(bridge).into_owned();
            report.add(&destination::BRIDGE_MISSING, name);
        }
    }
    if tree.inet_sockets.is_empty() && tree.host_addresses().next().is_none() {
        return;
    }
    let Some(here) = report.checked("its addresses", setns::outside(addresses::all)) else {
        return;
    };
    for one in tree
        .host_addresses()
        .filter(|_| !pmig_image::data::is_in_place(tree))
    {
        let address = address_of(one.family.get(), one.address);
        if here.iter().any(|own| own.address == address) {
            report.add(&destination::ADDRESS_TAKEN, address.to_string());
        } else if addresses::interface_for(&here, address).is_none() {
            report.add(&destination::ADDRESS_HOMELESS, address.to_string());
        }
    }
    for (group, name) in tree.inet_sockets.iter().flat_map(|end| &end.groups) {
        let index = report.checked("its interfaces", addresses::interface_index(name));
        if index == Some(None) && !tree.brings_device(name) {
            let address = address_of(group.family.get(), group.address);
            let text = format!("{address} on {}", String::from_utf8_lossy(name));
            report.add(&destination::ADDRESS_HOMELESS, text);
        }
    }
    for end in &tree.inet_sockets {
        let is_stream = end.kind() == libc::SOCK_STREAM as u32;
        if is_stream && !end.is_listening() && end.socket.state.get() != state::CLOSE {
            continue;
        }
        if tree.is_disconnected(end) || activation::is_activated(tree, end.id()) {
            continue;
        }
        let (name, subject) = match end.socket.protocol.get() {
            _ if end.has(property::RAW) => ("raw", None),
            TCP => ("TCP", Some(Subject::Tcp(end.own()))),
            UDP => ("UDP", Some(Subject::Udp(end.own()))),
            _ => ("ping", None),
        };
        let Err(error) = attempt(end, Port::of(tree, end)) else {
            continue;
        };
        let own = || format!("{name} {}", end.own());
        match error.raw_os_error() {
            Some(libc::EADDRINUSE) => {
                report.push(Found::new(&destination::PORT_TAKEN, own()).about(subject))
            }
            Some(libc::EACCES) if name == "ping" => report.add(&destination::PING_FORBIDDEN, own()),
            // The route may use a TUN device that is yet to be restored.
            Some(libc::ENETUNREACH | libc::EHOSTUNREACH | libc::ENODEV)
                if !tree.tuns.is_empty() => {}
            Some(libc::ENETUNREACH | libc::EHOSTUNREACH) => {
                report.add(&destination::ADDRESS_HOMELESS, end.peer().ip().to_string());
            }
            // The interface that it is bound to is missing.
            Some(libc::ENODEV) => report.add(&destination::ADDRESS_HOMELESS, own()),
            _ => {}
        }
    }
}
