// SPDX-License-Identifier: GPL-2.0
//! Finds the address family of sockets. Only migratable kinds have a record of their own.

use pmig_wire::inet::InetSocket;
use pmig_wire::netlink_socket::NetlinkSocket;
use pmig_wire::packet::PacketSocket;
use pmig_wire::record::Reader;
use pmig_wire::record::Record;
use pmig_wire::unix::UnixSocket;

/// The family of a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Family {
    /// `AF_UNIX`
    Unix,
    /// IPv4 or IPv6.
    Inet,
    /// `AF_NETLINK`
    Netlink,
    /// `AF_PACKET`
    Packet,
}

/// Looks up the families of sockets. There may be very many, but files and socket records are both in ascending order,
/// so one pass over the stream for each family answers all queries.
pub(super) struct Sockets<'a> {
    unix: Walk<'a>,
    inet: Walk<'a>,
    netlink: Walk<'a>,
    packet: Walk<'a>,
}

impl<'a> Sockets<'a> {
    pub(super) fn of(records: &Reader<'a>) -> Self {
        let walk = |file| Walk {
            rest: records.clone(),
            last: 0,
            file,
        };
        Self {
            unix: walk(|record| Some(record.parse::<UnixSocket>().ok()?.0.file.get())),
            // Connections in an accept queue have no file.
            inet: walk(|record| {
                let (socket, _) = record.parse::<InetSocket>().ok()?;
                (socket.listener.get() == 0).then(|| socket.socket.get())
            }),
            netlink: walk(|record| Some(record.parse::<NetlinkSocket>().ok()?.0.socket.get())),
            packet: walk(|record| Some(record.parse::<PacketSocket>().ok()?.0.socket.get())),
        }
    }

    /// Returns the family of the open file `id`. Queries must be in ascending order; others return `None`.
    pub(super) fn family(&mut self, id: u32) -> Option<Family> {
        let mut walks = [
            (&mut self.unix, Family::Unix),
            (&mut self.inet, Family::Inet),
            (&mut self.netlink, Family::Netlink),
            (&mut self.packet, Family::Packet),
        ];
        let mut found = walks
            .iter_mut()
            .filter_map(|(walk, family)| walk.have(id).then_some(*family));
        found.next()
    }
}

struct Walk<'a> {
    rest: Reader<'a>,
    /// The last file ID that was read.
    last: u32,
    /// Returns the file ID of a record of this family.
    file: fn(&Record<'a>) -> Option<u32>,
}

impl Walk<'_> {
    fn have(&mut self, id: u32) -> bool {
        while self.last < id {
            let Some(item) = self.rest.next() else {
                return false;
            };
            if let Some(file) = item.ok().and_then(|record| (self.file)(&record)) {
                self.last = file;
            }
        }
        self.last == id
    }
}
