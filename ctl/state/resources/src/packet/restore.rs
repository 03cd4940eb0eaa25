// SPDX-License-Identifier: GPL-2.0
//! Restores packet sockets.

use crate::engine::fdstore::FileRestorer;
use crate::packet::sock_diag;
use crate::sockopt;
use libc::PACKET_ADD_MEMBERSHIP;
use libc::PACKET_FANOUT;
use pmig_core::obstacle::destination;
use pmig_host::addresses;
use pmig_host::error::VesselError;
use pmig_host::report::Report;
use pmig_image::netns::device_name;
use pmig_image::tree::Tree;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_wire::packet::LEVEL;
use pmig_wire::packet::PACKET;
use pmig_wire::packet::SHARES;
use std::collections::BTreeSet;

/// `struct sockaddr_ll`
fn address(protocol: u32, interface: u32) -> [u8; 20] {
    let mut bytes = [0; 20];
    bytes[..2].copy_from_slice(&(PACKET as u16).to_ne_bytes());
    bytes[2..4].copy_from_slice(&(protocol as u16).to_be_bytes());
    bytes[4..8].copy_from_slice(&interface.to_ne_bytes());
    bytes
}

/// Creates all packet sockets.
pub(crate) fn make(restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
    for end in &restorer.tree.packet_sockets {
        let own = &end.socket;
        let mut list = List::new();
        let opener = restorer.opener_of(end.id())?;
        opener.begin(&mut list);
        let kind = own.kind.get() | libc::SOCK_CLOEXEC as u32;
        // Protocol 0: the socket receives nothing before its filter is attached.
        let made = list.call(
            "create a packet socket",
            libc::SYS_socket,
            args![PACKET, kind, 0],
        );
        opener.end(&mut list);
        let made = restorer.lift(&mut list, made);
        let filter = sockopt::restore::set(&mut list, made, &end.options);
        for one in &end.memberships {
            // `struct packet_mreq_max`
            let half = |number: u32| (number as u16).to_ne_bytes();
            let mut request = one.interface.get().to_ne_bytes().to_vec();
            request.extend([half(one.kind.get()), half(one.length.get())].concat());
            request.extend(one.address);
            let place = list.data(&request);
            for _ in 0..one.count.get() {
                let arguments = args![made, LEVEL, PACKET_ADD_MEMBERSHIP, place, request.len()];
                list.call(
                    "add a packet socket membership",
                    libc::SYS_setsockopt,
                    arguments,
                );
            }
        }
        if own.protocol.get() != 0 || own.interface.get() != 0 {
            let address = address(own.protocol.get(), own.interface.get());
            let place = list.data(&address);
            let arguments = args![made, place, address.len()];
            list.call("bind a packet socket", libc::SYS_bind, arguments);
            // Clear `ENETDOWN`, which the program has already seen (`packet_do_bind()`, net/packet/af_packet.c).
            let (error, length) = (list.words(&[0]), list.words(&[size_of::<i32>() as u64]));
            let arguments = args![made, libc::SOL_SOCKET, libc::SO_ERROR, error, length];
            list.call("clear a socket error", libc::SYS_getsockopt, arguments);
        }
        if own.flags.get() & SHARES != 0 {
            let place = list.data(&own.fanout.get().to_ne_bytes());
            let arguments = args![made, LEVEL, PACKET_FANOUT, place, size_of::<u32>()];
            list.call("join a fanout group", libc::SYS_setsockopt, arguments);
        }
        let number = sockopt::restore::finish(restorer, &mut list, (made, end.id()), filter)?;
        restorer.keep(end.id(), number);
    }
    Ok(())
}

/// Checks that the interfaces exist with the same ifindex, and that no other socket uses the same fanout group.
pub(crate) fn check(tree: &Tree, report: &mut Report) {
    if tree.packet_sockets.is_empty() {
        return;
    }
    let ends = tree.packet_sockets.iter();
    let interfaces = ends.flat_map(|end| {
        let asked = end.memberships.iter();
        let asked = asked.map(|one| (one.interface.get(), &one.name));
        asked.chain([(end.socket.interface.get(), &end.socket.name)])
    });
    let is_other = |(number, name): &(u32, &[u8; 16])| {
        let comes = tree.brings_device(device_name(name));
        *number != 0
            && !comes
            && report
                .checked(
                    "its interfaces",
                    addresses::interface_index(device_name(name)),
                )
                .is_some_and(|index| index != Some(*number))
    };
    let others: BTreeSet<(u32, &[u8; 16])> = interfaces.filter(is_other).collect();
    for (number, name) in others {
        let name = String::from_utf8_lossy(device_name(name));
        let text = format!("{name} with ifindex {number}");
        report.add(&destination::INTERFACE_MISSING, text);
    }
    let ends = tree.packet_sockets.iter();
    let groups = ends.filter(|end| end.socket.flags.get() & SHARES != 0);
    let groups: BTreeSet<u16> = groups.map(|end| end.socket.fanout.get() as u16).collect();
    if groups.is_empty() {
        return;
    }
    let Some(here) = report.checked("its packet fanout groups", sock_diag::all()) else {
        return;
    };
    let here: BTreeSet<u16> = here.values().filter_map(|facts| facts.group).collect();
    for group in groups.intersection(&here) {
        let text = format!("of packet fanout group {group}");
        report.add(&destination::PORT_TAKEN, text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_as_the_kernel_takes_it() {
        let bytes = address(libc::ETH_P_ARP as u32, 1);
        assert_eq!(bytes[..8], [17, 0, 8, 6, 1, 0, 0, 0]);
    }
}
