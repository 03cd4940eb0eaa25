// SPDX-License-Identifier: GPL-2.0
//! Image records of packet sockets.

use crate::sockopt::OptionValue;
use pmig_wire::packet::PacketMembership;
use pmig_wire::packet::PacketSocket;

/// A packet socket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PacketSocketImage {
    /// The fixed part.
    pub socket: PacketSocket,
    /// Socket options that differ from the defaults.
    pub options: Vec<OptionValue>,
    /// Its `PACKET_ADD_MEMBERSHIP` entries, such as promiscuous mode or multicast addresses.
    pub memberships: Vec<PacketMembership>,
}

impl PacketSocketImage {
    /// Returns the ID of its open file.
    pub fn id(&self) -> u32 {
        self.socket.socket.get()
    }
}
