// SPDX-License-Identifier: GPL-2.0
//! The address, port and interface that a restored socket is bound to.

use crate::netns::configuration;
use pmig_host::addresses;
use pmig_image::inet::address_of;
use pmig_image::inet::InetSocketImage;
use pmig_image::tree::Tree;
use pmig_wire::inet::property;
use pmig_wire::inet::state;
use std::io;
use std::net::IpAddr;
use std::net::SocketAddr;

/// Encodes a `sockaddr_in` or `sockaddr_in6`.
pub(super) fn socket_address(address: SocketAddr, interface: u32) -> Vec<u8> {
    let port = address.port().to_be_bytes();
    match address.ip() {
        IpAddr::V4(own) => {
            let family = (libc::AF_INET as u16).to_ne_bytes();
            [&family[..], &port, &own.octets(), &[0; 8]].concat()
        }
        IpAddr::V6(own) => {
            let family = (libc::AF_INET6 as u16).to_ne_bytes();
            let scope = interface.to_ne_bytes();
            [&family[..], &port, &[0; 4], &own.octets(), &scope].concat()
        }
    }
}

/// Returns this host's ifindex of the interface that a socket is bound to, or 0.
pub(super) fn interface_of(end: &InetSocketImage) -> io::Result<u32> {
    if end.socket.interface.get() == 0 {
        return Ok(0);
    }
    let mut options = end.options.iter();
    let device = options.find(|one| one.is(libc::SOL_SOCKET, libc::SO_BINDTODEVICE));
    let name = device.and_then(|one| one.value.split(|byte| *byte == 0).next());
    Ok(name
        .map_or(Ok(None), addresses::interface_index)?
        .unwrap_or(0))
}

/// How a socket is bound on this host.
#[derive(Clone, Copy)]
pub(super) enum Port {
    /// Unbound.
    None,
    /// Any port, preferably the original: the peer sees a new source address anyway.
    Any(SocketAddr),
    /// Exactly this address and port.
    Fixed(SocketAddr),
}

impl Port {
    pub(super) fn of(tree: &Tree, end: &InetSocketImage) -> Self {
        let own = own_address(tree, end);
        let is_bound =
            end.has(property::OWN_PORT) || end.has(property::OWN_ADDRESS) || end.is_listening();
        match end.has_peer() {
            true if (own != end.own() || end.socket.state.get() == state::SYN_SENT)
                && !end.has(property::OWN_PORT) =>
            {
                Self::Any(own)
            }
            has_peer if has_peer || is_bound || own.port() != 0 => Self::Fixed(own),
            _ => Self::None,
        }
    }
}

/// Returns the local address and port to bind to. A socket that did not choose its address gets one of this host when
/// it connects.
pub(super) fn own_address(tree: &Tree, end: &InetSocketImage) -> SocketAddr {
    let own = end.own();
    let address = own.ip().to_canonical();
    let mut moved = tree.addresses.iter();
    let comes = moved.any(|one| address_of(one.family.get(), one.address) == address);
    let comes = comes || configuration::of_tuns(&tree.tuns).any(|own| own == address);
    if !end.can_change_address() || comes || address.is_loopback() {
        return own;
    }
    let any = match own.ip() {
        IpAddr::V4(_) => IpAddr::from([0; 4]),
        IpAddr::V6(_) => IpAddr::from([0; 16]),
    };
    SocketAddr::new(any, own.port())
}
