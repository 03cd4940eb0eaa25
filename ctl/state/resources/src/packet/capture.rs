// SPDX-License-Identifier: GPL-2.0
//! Captures packet sockets.

use crate::packet::sock_diag;
use crate::packet::sock_diag::Membership;
use crate::packet::sock_diag::PacketFacts;
use crate::sockopt;
use crate::sockopt::capture::DefaultOptions;
use libc::PACKET_FANOUT;
use pmig_host::addresses;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::packet::PacketSocketImage;
use pmig_image::sockopt::OptionValue;
use pmig_image::tree::Tree;
use pmig_sys::net;
use pmig_wire::packet::PacketMembership;
use pmig_wire::packet::PacketSocket;
use pmig_wire::packet::LEVEL;
use pmig_wire::packet::ODD;
use pmig_wire::packet::PACKET;
use pmig_wire::packet::SHARES;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;

/// `PACKET_FANOUT_CBPF`, `PACKET_FANOUT_EBPF`: the program cannot be read back.
const BPF_FANOUT_MODES: [u32; 2] = [6, 7];

/// Captures the packet sockets.
pub(crate) fn describe(tree: &mut Tree, capture_mode: CaptureMode) -> Result<(), CaptureError> {
    tree.packet_sockets.clear();
    let mut found = Vec::new();
    let mut defaults = DefaultOptions::default();
    let mut known = None;
    for (of, copy) in sockopt::capture::unknown(tree, capture_mode)? {
        // Another family, or a running process has reused the fd.
        if !sockopt::capture::number(copy.as_fd(), libc::SO_DOMAIN)
            .is_ok_and(|family| family == PACKET)
        {
            continue;
        }
        let known = match &known {
            Some(known) => known,
            None => known.insert(sock_diag::all().map_err(io("list the packet sockets"))?),
        };
        let facts = known.get(&of.file.inode.get());
        let (mut socket, memberships) = match read(copy.as_fd(), of.id(), facts) {
            Err(_) if capture_mode == CaptureMode::Running => continue,
            socket => socket.map_err(io("read a packet socket"))?,
        };
        let kind = [PACKET, socket.kind.get(), 0];
        let filter = sockopt::capture::filter(&copy);
        if filter.is_err() {
            socket.flags |= ODD;
        }
        let mut options: Vec<OptionValue> = filter.ok().flatten().into_iter().collect();
        options.extend(defaults.changed(&copy, kind)?);
        found.push(PacketSocketImage {
            socket,
            options,
            memberships,
        });
    }
    tree.packet_sockets = found;
    Ok(())
}

/// Returns the NUL-padded name of an interface; `None` if it has been removed.
fn name_of(interface: u32) -> std::io::Result<Option<[u8; 16]>> {
    Ok(addresses::interface_name(interface)?.and_then(|name| {
        let mut padded = [0; 16];
        padded.get_mut(..name.len())?.copy_from_slice(&name);
        Some(padded)
    }))
}

fn read(
    socket: BorrowedFd<'_>,
    id: u32,
    facts: Option<&PacketFacts>,
) -> std::io::Result<(PacketSocket, Vec<PacketMembership>)> {
    // `struct sockaddr_ll`: family, protocol in network byte order, interface index.
    let address = net::name(socket, false)?;
    let protocol = address.get(2..).and_then(<[u8]>::first_chunk);
    let interface = address.get(4..).and_then(<[u8]>::first_chunk);
    let interface = interface.map_or(0, |bytes| u32::from_ne_bytes(*bytes));
    let fanout = net::option(socket, (LEVEL as i32, PACKET_FANOUT), size_of::<u32>())?;
    let fanout = fanout
        .first_chunk()
        .map_or(0, |bytes| u32::from_ne_bytes(*bytes));
    let name = match interface {
        0 => Some([0; 16]),
        interface => name_of(interface)?,
    };
    let member = |one: &Membership| {
        Ok(name_of(one.interface)?.map(|name| PacketMembership {
            socket: id.into(),
            kind: u32::from(one.kind).into(),
            count: one.count.into(),
            length: u32::from(one.length).into(),
            address: one.address,
            interface: one.interface.into(),
            name,
        }))
    };
    let memberships = facts.map(|facts| facts.memberships.iter().map(member));
    let memberships: Option<Vec<_>> =
        memberships.map_or(Ok(None), Iterator::collect::<std::io::Result<_>>)?;
    let is_odd = facts.is_none_or(|facts| facts.has_ring)
        || name.is_none()
        || memberships.is_none()
        || BPF_FANOUT_MODES.contains(&(fanout >> 16 & 0xff));
    let shares = facts.is_some_and(|facts| facts.group.is_some());
    let flags = [(is_odd, ODD), (shares, SHARES)].into_iter();
    let flags = flags.filter_map(|(is_so, flag)| is_so.then_some(flag));
    let socket = PacketSocket {
        socket: id.into(),
        flags: flags.sum::<u32>().into(),
        kind: sockopt::capture::number(socket, libc::SO_TYPE)?.into(),
        protocol: protocol
            .map_or(0, |bytes| u32::from(u16::from_be_bytes(*bytes)))
            .into(),
        fanout: fanout.into(),
        interface: interface.into(),
        name: name.unwrap_or_default(),
    };
    Ok((socket, memberships.unwrap_or_default()))
}
