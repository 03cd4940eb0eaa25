// SPDX-License-Identifier: GPL-2.0

//! A set of local TCP and UDP ports.

use pmig_wire::netlink::port_bit;
use pmig_wire::netlink::PORTS_BYTES;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeSet;

/// Local ports, by protocol.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ports {
    tcp: BTreeSet<u16>,
    udp: BTreeSet<u16>,
}

impl Ports {
    /// Adds a port of TCP, or else of UDP.
    pub fn insert(&mut self, is_tcp: bool, port: u16) {
        if is_tcp { &mut self.tcp } else { &mut self.udp }.insert(port);
    }

    /// Returns those of both protocols.
    pub fn numbers(&self) -> impl Iterator<Item = u16> + '_ {
        self.tcp.union(&self.udp).copied()
    }

    /// Returns them as the module takes them.
    pub(crate) fn bitmap(&self) -> Vec<u8> {
        let mut bitmap = vec![0; PORTS_BYTES];
        for (is_udp, ports) in [(false, &self.tcp), (true, &self.udp)] {
            for (index, mask) in ports.iter().map(|port| port_bit(is_udp, *port)) {
                bitmap[index] |= mask;
            }
        }
        bitmap
    }
}
