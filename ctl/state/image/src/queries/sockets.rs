// SPDX-License-Identifier: GPL-2.0
//! What a tree tells about its sockets, addresses and network devices.

use crate::inet::InetSocketImage;
use crate::netns;
use crate::records::Buffer;
use crate::socket_states::InFlight;
use crate::tree::Tree;
use crate::unix::UnixSocketImage;
use pmig_wire::inet;
use pmig_wire::inet::MovedAddress;
use pmig_wire::inet::TcpData;
use pmig_wire::inet::OUTSIDE;
use pmig_wire::unix::property;
use std::collections::HashMap;

/// Bytes of a receive queue per record.
const PIECE: usize = 32 * 1024;

impl Tree {
    /// Returns the absolute path of a bound unix socket's file.
    pub fn unix_path<'a>(&'a self, end: &'a UnixSocketImage) -> &'a [u8] {
        let place = self.socket_states.places.get(&end.id());
        place.map_or(&end.name, |place| &place.path)
    }

    /// Returns whether clients can reach a unix socket through its file.
    pub fn is_reachable(&self, end: &UnixSocketImage) -> bool {
        let place = self.socket_states.places.get(&end.id());
        let is_linked = !end.is_gone() || place.is_some_and(|place| place.is_linked);
        end.file.is_some() && end.has(property::OWN_NAME) && is_linked
    }

    /// Returns whether the destination creates a file at [`Self::unix_path`], even if only temporarily.
    pub fn needs_place(&self, end: &UnixSocketImage) -> bool {
        let is_displaced = self.socket_states.places.contains_key(&end.id());
        end.file.is_some() && (!is_displaced || self.is_reachable(end))
    }

    /// Returns whether it is a terminated TCP connection, which needs neither its address nor its peer.
    pub fn is_disconnected(&self, end: &InetSocketImage) -> bool {
        let own = self.socket_states.shutdowns.get(&end.id());
        own.is_some_and(|own| own.peer_port.get() != 0)
    }

    /// Returns all open files in flight in unix sockets, in queue order.
    pub fn in_flight(&self) -> Vec<InFlight> {
        let mut counts: HashMap<u32, u32> = HashMap::new();
        let mut all = Vec::new();
        for waiting in &self.unix_messages {
            let id = waiting.message.file.get();
            let carrier = self.socket_states.pending.get(&id).copied().unwrap_or(id);
            for file in waiting.rights.iter().copied() {
                let count = counts.entry(carrier).or_default();
                let index = std::mem::replace(count, count.saturating_add(1));
                all.push(InFlight {
                    file,
                    carrier,
                    index,
                });
            }
        }
        all
    }

    /// Encodes the requests with which the module closes or shuts down an IP socket and refills its receive queue.
    pub fn shutdown_records(&self, end: &InetSocketImage) -> Vec<Vec<u8>> {
        let Some(own) = self.socket_states.shutdowns.get(&end.id()) else {
            return Vec::new();
        };
        let request = |data: Option<&[u8]>| {
            let mut buffer = Buffer(Vec::new());
            buffer.record(&end.socket, &[]);
            buffer.record(own, &[]);
            if let Some(bytes) = data {
                let (socket, queue) = (own.socket, inet::RECEIVED.into());
                buffer.record(&TcpData { socket, queue }, bytes);
            }
            buffer.0
        };
        let pieces = end.received.chunks(PIECE).map(Some);
        std::iter::once(None).chain(pieces).map(request).collect()
    }

    /// Returns the migrating addresses that belong to the host rather than to the tree's own network namespace.
    pub fn host_addresses(&self) -> impl Iterator<Item = &MovedAddress> {
        let is_of_host =
            |one: &&MovedAddress| self.network.is_none() || one.flags.get() & OUTSIDE != 0;
        self.addresses.iter().filter(is_of_host)
    }

    /// Returns whether a TUN/TAP device called `name` migrates with the tree.
    pub fn brings_device(&self, name: &[u8]) -> bool {
        let devices = self.tuns.iter().filter_map(|one| one.device.as_ref());
        devices
            .map(|one| netns::device_name(&one.name))
            .any(|own| own == name)
    }
}
