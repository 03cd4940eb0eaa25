// SPDX-License-Identifier: GPL-2.0
//! Image records of IPv4 and IPv6 sockets, and of the IP addresses that migrate with them.

use crate::records::Buffer;
use crate::sockopt::OptionValue;
use pmig_wire::inet::property;
use pmig_wire::inet::state;
use pmig_wire::inet::Datagram;
use pmig_wire::inet::Group;
use pmig_wire::inet::InetSocket;
use pmig_wire::inet::MovedAddress;
use pmig_wire::inet::TcpConnection;
use pmig_wire::inet::Translation;
use pmig_wire::inet::FIRST_WAITING;
use pmig_wire::inet::IPV4;
use pmig_wire::inet::IPV6;
use pmig_wire::inet::MPTCP;
use pmig_wire::inet::TCP;
use std::net::IpAddr;
use std::net::Ipv6Addr;
use std::net::SocketAddr;

/// Decodes an IP address from its wire form.
pub fn address_of(family: u32, bytes: [u8; 16]) -> IpAddr {
    match (family, bytes) {
        (IPV4, [a, b, c, d, ..]) => IpAddr::from([a, b, c, d]),
        _ => IpAddr::from(bytes),
    }
}

/// Encodes an IP address in its wire form: family and bytes.
pub fn to_wire(address: IpAddr) -> (u32, [u8; 16]) {
    match address {
        IpAddr::V6(own) => (IPV6, own.octets()),
        IpAddr::V4(own) => {
            let mut bytes = [0; 16];
            bytes[..4].copy_from_slice(&own.octets());
            (IPV4, bytes)
        }
    }
}

/// An IPv4 or IPv6 socket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InetSocketImage {
    /// The fixed part.
    pub socket: InetSocket,
    /// Its TCP state, if it is a TCP connection.
    pub connection: Option<TcpConnection>,
    /// Receive queue: bytes that the program has not read.
    pub received: Vec<u8>,
    /// Send queue: bytes that the peer has not acknowledged.
    pub sent: Vec<u8>,
    /// Its multicast memberships, each with the interface name.
    pub groups: Vec<(Group, Vec<u8>)>,
    /// Queued datagrams, each with its payload.
    pub datagrams: Vec<(Datagram, Vec<u8>)>,
    /// Socket options that differ from the defaults.
    pub options: Vec<OptionValue>,
    /// The address that its peer sees, if the host applies conntrack NAT to the connection.
    pub translation: Option<Translation>,
}

impl InetSocketImage {
    /// Creates a socket with empty queues.
    pub fn new(socket: InetSocket) -> Self {
        Self {
            socket,
            connection: None,
            received: Vec::new(),
            sent: Vec::new(),
            groups: Vec::new(),
            datagrams: Vec::new(),
            options: Vec::new(),
            translation: None,
        }
    }

    /// Returns the ID of its open file, or an ID from [`FIRST_WAITING`] up if it has no file.
    pub fn id(&self) -> u32 {
        self.socket.socket.get()
    }

    /// Returns its type (`SOCK_*`).
    pub fn kind(&self) -> u32 {
        let kind = match self.socket.protocol.get() {
            _ if self.has(property::RAW) => libc::SOCK_RAW,
            TCP => libc::SOCK_STREAM,
            _ => libc::SOCK_DGRAM,
        };
        kind as u32
    }

    /// Returns the protocol argument for `socket(2)`.
    pub fn protocol(&self) -> u32 {
        match self.has(property::MULTIPATH) {
            true => MPTCP,
            false => self.socket.protocol.get(),
        }
    }

    /// Returns whether it is an orphan: closed by the program, but not yet fully delivered to the peer.
    pub fn is_closed(&self) -> bool {
        self.id() >= FIRST_WAITING && self.socket.listener.get() == 0
    }

    /// Returns whether it is a listening socket.
    pub fn is_listening(&self) -> bool {
        self.socket.state.get() == state::LISTEN
    }

    fn end_of(&self, bytes: [u8; 16], port: u32) -> SocketAddr {
        let address = address_of(self.socket.family.get(), bytes);
        SocketAddr::new(address, u16::try_from(port).unwrap_or(0))
    }

    /// Returns its local address and port.
    pub fn own(&self) -> SocketAddr {
        self.end_of(self.socket.address, self.socket.port.get())
    }

    /// Returns its remote address and port; both are zero without a peer.
    pub fn peer(&self) -> SocketAddr {
        self.end_of(self.socket.peer, self.socket.peer_port.get())
    }

    /// Returns its local and remote address as packets have them: an IPv4-mapped address is IPv4.
    pub fn tuple(&self) -> [SocketAddr; 2] {
        [self.own(), self.peer()].map(|end| SocketAddr::new(end.ip().to_canonical(), end.port()))
    }

    /// Returns the address and port that its peer sees, if NAT changes them.
    pub fn outside(&self) -> Option<SocketAddr> {
        let own = self.translation.as_ref()?;
        let address = address_of(own.family.get(), own.address);
        Some(SocketAddr::new(
            address,
            u16::try_from(own.port.get()).ok()?,
        ))
    }

    /// Encodes the requests with which the module restores the socket's state, one per buffer. `listener` is the fd of
    /// the socket whose accept queue holds it, or 0.
    pub fn state_records(&self, listener: u32) -> Vec<Vec<u8>> {
        let mut socket = self.socket;
        socket.listener.set(listener);
        let connection = self.connection.iter().map(|connection| {
            let mut buffer = Buffer(Vec::new());
            buffer.record(&socket, &[]);
            buffer.record(connection, &[]);
            buffer.0
        });
        let datagrams = self.datagrams.iter().map(|(datagram, bytes)| {
            let mut buffer = Buffer(Vec::new());
            buffer.record(&socket, &[]);
            buffer.record(datagram, bytes);
            buffer.0
        });
        connection.chain(datagrams).collect()
    }

    /// Returns whether it is connected or connecting.
    pub fn has_peer(&self) -> bool {
        self.socket.peer_port.get() != 0 || self.socket.state.get() == state::ESTABLISHED
    }

    /// Returns whether it may get another local address on the destination if its own does not migrate: the program has
    /// not bound one, and no connection depends on it.
    pub fn can_change_address(&self) -> bool {
        self.kind() != libc::SOCK_STREAM as u32 && !self.has(property::OWN_ADDRESS)
    }

    /// Returns whether all of these [`property`] bits are set.
    pub fn has(&self, flags: u32) -> bool {
        self.socket.flags.get() & flags == flags
    }
}

/// Returns the address in the form that the module takes: IPv6, or IPv4-mapped.
pub fn mapped(address: &MovedAddress) -> [u8; 16] {
    match address_of(address.family.get(), address.address) {
        IpAddr::V4(own) => own.to_ipv6_mapped().octets(),
        IpAddr::V6(own) => Ipv6Addr::octets(&own),
    }
}
