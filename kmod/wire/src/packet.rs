// SPDX-License-Identifier: GPL-2.0
//! Packet sockets (packet(7)). The agent captures them.

use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::U32;

/// `AF_PACKET`
pub const PACKET: u32 = 17;
/// `SOL_PACKET`
pub const LEVEL: u32 = 263;

/// [`PacketSocket::flags`]: it cannot be recreated. It has a memory-mapped ring, its interface is gone, or it has an
/// unreadable filter or fanout program.
pub const ODD: u32 = 1;
/// [`PacketSocket::flags`]: it is in a fanout group ([`PacketSocket::fanout`]).
pub const SHARES: u32 = 2;

wire_struct! {
    /// A packet socket. Its options follow ([`crate::inet::SocketOption`]), then its [`PacketMembership`]s.
    pub struct PacketSocket, size = 40 {
        /// ID of its [`crate::file::File`].
        pub socket: U32,
        /// [`ODD`], [`SHARES`]
        pub flags: U32,
        /// `SOCK_RAW` or `SOCK_DGRAM`.
        pub kind: U32,
        /// The `ETH_P_*` that it receives; 0 for none.
        pub protocol: U32,
        /// The value of `PACKET_FANOUT`.
        pub fanout: U32,
        /// Index of the bound interface, which is how programs identify it; 0 for any.
        pub interface: U32,
        /// Name of the interface, padded with zeros.
        pub name: [u8; 16],
    }
}
payload!(PacketSocket, PacketSocket);

wire_struct! {
    /// A `PACKET_ADD_MEMBERSHIP` of a packet socket.
    pub struct PacketMembership, size = 68 {
        /// [`PacketSocket::socket`]
        pub socket: U32,
        /// `PACKET_MR_*`
        pub kind: U32,
        /// How often it was added.
        pub count: U32,
        /// Length of the address.
        pub length: U32,
        /// Padded with zeros.
        pub address: [u8; 32],
        /// Interface index.
        pub interface: U32,
        /// Name of the interface, padded with zeros.
        pub name: [u8; 16],
    }
}
payload!(PacketMembership, PacketMembership);
