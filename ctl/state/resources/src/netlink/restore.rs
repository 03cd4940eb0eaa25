// SPDX-License-Identifier: GPL-2.0
//! Restores netlink sockets.

use crate::engine::fdstore::FileRestorer;
use crate::sockopt;
use libc::NETLINK_ADD_MEMBERSHIP;
use pmig_core::obstacle::destination;
use pmig_host::error::VesselError;
use pmig_host::report::Report;
use pmig_image::netlink::NetlinkSocketImage;
use pmig_image::sockopt::OptionValue;
use pmig_image::tree::Tree;
use pmig_sys::net;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_wire::netlink_socket::GROUPS;
use pmig_wire::netlink_socket::LEVEL;
use pmig_wire::netlink_socket::NETLINK;
use std::io::ErrorKind;
use std::os::fd::AsFd;

/// `struct sockaddr_nl`
fn address(port: u32, groups: u32) -> [u8; 12] {
    let mut bytes = [0; 12];
    bytes[..2].copy_from_slice(&(NETLINK as u16).to_ne_bytes());
    bytes[4..8].copy_from_slice(&port.to_ne_bytes());
    bytes[8..].copy_from_slice(&groups.to_ne_bytes());
    bytes
}

/// Creates all netlink sockets.
pub(crate) fn make(restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
    for end in &restorer.tree.netlink_sockets {
        let own = &end.socket;
        let mut list = List::new();
        let opener = restorer.opener_of(end.id())?;
        opener.begin(&mut list);
        let kind = own.kind.get() | libc::SOCK_CLOEXEC as u32;
        let arguments = args![NETLINK, kind, own.protocol.get()];
        let made = list.call("create a netlink socket", libc::SYS_socket, arguments);
        opener.end(&mut list);
        let made = restorer.lift(&mut list, made);
        let is_set = |one: &&OptionValue| !one.is(LEVEL as i32, GROUPS as i32);
        let settings: Vec<OptionValue> = end.options.iter().filter(is_set).cloned().collect();
        let filter = sockopt::restore::set(&mut list, made, &settings);
        let mut name = |what, call, address: [u8; 12]| {
            let place = list.data(&address);
            list.call(what, call, args![made, place, address.len()]);
        };
        if own.port.get() != 0 {
            name(
                "bind a netlink socket",
                libc::SYS_bind,
                address(own.port.get(), 0),
            );
        }
        if own.peer_port.get() != 0 || own.peer_groups.get() != 0 {
            let peer = address(own.peer_port.get(), own.peer_groups.get());
            name("connect a netlink socket", libc::SYS_connect, peer);
        }
        for group in end.groups() {
            let place = list.data(&group.to_ne_bytes());
            let arguments = args![made, LEVEL, NETLINK_ADD_MEMBERSHIP, place, size_of::<u32>()];
            list.call(
                "join a netlink multicast group",
                libc::SYS_setsockopt,
                arguments,
            );
        }
        let number = sockopt::restore::finish(restorer, &mut list, (made, end.id()), filter)?;
        restorer.keep(end.id(), number);
    }
    Ok(())
}

fn is_port_taken(end: &NetlinkSocketImage) -> bool {
    let own = &end.socket;
    let socket = net::socket(NETLINK as i32, libc::SOCK_RAW, own.protocol.get() as i32);
    let bound = socket.and_then(|socket| net::bind(socket.as_fd(), &address(own.port.get(), 0)));
    bound.is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
}

/// Reports port IDs that are in use on this host. Most programs use their PID.
pub(crate) fn check(tree: &Tree, report: &mut Report) {
    for end in tree
        .netlink_sockets
        .iter()
        .filter(|end| end.socket.port.get() != 0)
    {
        if is_port_taken(end) {
            let text = format!("netlink {}", end.socket.port.get());
            report.add(&destination::PORT_TAKEN, text);
        }
    }
}
