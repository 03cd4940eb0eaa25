// SPDX-License-Identifier: GPL-2.0
//! Decodes, encodes and validates the records of IPv4 and IPv6 sockets, and of the IP addresses that migrate with them.

use crate::sockopt;
use pmig_core::inet;
use pmig_image::error::ImageError;
use pmig_image::inet::address_of;
use pmig_image::inet::InetSocketImage;
use pmig_image::limits::MAX_FILES;
use pmig_image::limits::MAX_PIPE_BYTES;
use pmig_image::records::charge;
use pmig_image::records::push_record;
use pmig_image::records::Buffer;
use pmig_image::references::invalid;
use pmig_image::references::resolve;
use pmig_image::tree::Tree;
use pmig_wire::file::FileKind;
use pmig_wire::inet::property;
use pmig_wire::inet::state;
use pmig_wire::inet::Datagram;
use pmig_wire::inet::Group;
use pmig_wire::inet::TcpConnection;
use pmig_wire::inet::TcpData;
use pmig_wire::inet::Translation;
use pmig_wire::inet::BEGUN_INSIDE;
use pmig_wire::inet::FIRST_WAITING;
use pmig_wire::inet::IPV4;
use pmig_wire::inet::IPV6;
use pmig_wire::inet::MAX_DATAGRAM;
use pmig_wire::inet::OUTSIDE;
use pmig_wire::inet::RECEIVED;
use pmig_wire::inet::SENT;
use pmig_wire::inet::TCP;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use std::collections::HashMap;
use std::collections::HashSet;

/// Bytes of queued data per record.
const PIECE: usize = 32 * 1024;
/// Maximum number of multicast groups per socket.
const MAX_GROUPS: usize = 1024;
/// Maximum length of an interface name (`IFNAMSIZ` without the NUL).
const MAX_NAME: usize = 15;
/// Maximum number of addresses that migrate.
const MAX_ADDRESSES: usize = 256;

/// Decodes one record of this module. `size` accumulates the bytes of socket records.
pub(crate) fn take(
    tree: &mut Tree,
    size: &mut usize,
    record: &Record<'_>,
) -> Result<(), ImageError> {
    let kind = record.kind;
    charge(size, MAX_PIPE_BYTES, record)?;
    if kind == Kind::MovedAddress {
        return push_record(&mut tree.addresses, MAX_ADDRESSES, record);
    }
    if kind == Kind::InetSocket {
        let (socket, _) = record.parse().map_err(ImageError::Decode)?;
        if tree.inet_sockets.len() >= MAX_FILES {
            return Err(ImageError::TooMany(kind));
        }
        tree.inet_sockets.push(InetSocketImage::new(*socket));
        return Ok(());
    }
    let Some(last) = tree.inet_sockets.last_mut() else {
        return Err(ImageError::Missing(Kind::InetSocket));
    };
    let id = last.socket.socket;
    let wrong = |reason| invalid(kind, id.get().into(), reason);
    match kind {
        Kind::TcpConnection => {
            let (one, _) = record
                .parse::<TcpConnection>()
                .map_err(ImageError::Decode)?;
            if one.socket != id || last.connection.replace(*one).is_some() {
                return wrong("it does not follow its socket");
            }
        }
        Kind::TcpData => {
            let (data, bytes) = record.parse::<TcpData>().map_err(ImageError::Decode)?;
            if data.socket != id {
                return wrong("it does not follow its socket");
            }
            match data.queue.get() {
                RECEIVED => last.received.extend_from_slice(bytes),
                SENT => last.sent.extend_from_slice(bytes),
                _ => return wrong("unknown TCP queue"),
            }
        }
        Kind::Translation => {
            let (own, _) = record.parse::<Translation>().map_err(ImageError::Decode)?;
            if own.socket != id || last.translation.replace(*own).is_some() {
                return wrong("it does not follow its socket");
            }
        }
        Kind::Group => {
            let (group, name) = record.parse::<Group>().map_err(ImageError::Decode)?;
            if group.socket != id || last.groups.len() >= MAX_GROUPS {
                return wrong("it does not follow its socket, or the socket has too many");
            }
            if ![IPV4, IPV6].contains(&group.family.get()) || name.len() > MAX_NAME {
                return wrong("invalid multicast group");
            }
            last.groups.push((*group, name.to_vec()));
        }
        Kind::Datagram => {
            let (datagram, bytes) = record.parse::<Datagram>().map_err(ImageError::Decode)?;
            if datagram.socket != id || last.socket.protocol.get() == TCP {
                return wrong("it does not follow its socket");
            }
            if inet::datagram(datagram).is_err() || bytes.len() > MAX_DATAGRAM {
                return wrong("invalid datagram");
            }
            last.datagrams.push((*datagram, bytes.to_vec()));
        }
        _ => return wrong("it is no record of an IP socket"),
    }
    Ok(())
}

/// Appends the records of all addresses and sockets.
pub(crate) fn encode(tree: &Tree, buffer: &mut Buffer) {
    for address in &tree.addresses {
        buffer.record(address, &[]);
    }
    for one in &tree.inet_sockets {
        let socket = one.socket.socket;
        buffer.record(&one.socket, &[]);
        if let Some(connection) = &one.connection {
            buffer.record(connection, &[]);
        }
        if let Some(translation) = &one.translation {
            buffer.record(translation, &[]);
        }
        for (queue, bytes) in [(RECEIVED, &one.received), (SENT, &one.sent)] {
            for piece in bytes.chunks(PIECE) {
                let queue = queue.into();
                buffer.record(&TcpData { socket, queue }, piece);
            }
        }
        for (group, name) in &one.groups {
            buffer.record(group, name);
        }
        for (datagram, bytes) in &one.datagrams {
            buffer.record(datagram, bytes);
        }
        sockopt::codec::encode(&one.options, socket, buffer);
    }
}

/// Checks that addresses and socket states are valid, and that each socket has an open file, is in an accept queue, or
/// is an orphan.
pub(crate) fn validate(tree: &Tree) -> Result<(), ImageError> {
    for address in &tree.addresses {
        let most = match address.family.get() {
            IPV4 => 32,
            IPV6 => 128,
            _ => 0,
        };
        let own = address_of(address.family.get(), address.address);
        let is_one = !own.is_unspecified() && !own.is_loopback() && !own.is_multicast();
        let is_known =
            address.flags.get() == 0 || (address.flags.get() == OUTSIDE && tree.network.is_some());
        if !is_one || !is_known || !(1..=most).contains(&address.prefix.get()) {
            return invalid(Kind::MovedAddress, 0, "invalid interface address");
        }
    }
    let listeners = tree.inet_sockets.iter().filter(|end| end.is_listening());
    let listeners: HashMap<u32, &InetSocketImage> = listeners.map(|end| (end.id(), end)).collect();
    let mut seen = HashSet::new();
    for one in &tree.inet_sockets {
        let (id, socket) = (one.id(), &one.socket);
        let wrong = |reason| invalid(Kind::InetSocket, id.into(), reason);
        if !seen.insert(id) {
            return Err(ImageError::Duplicate(Kind::InetSocket, id.into()));
        }
        // Admission reports it as an obstacle, so its relations are not checked.
        let is_refused = one.has(property::SPECIAL);
        match socket.listener.get() {
            0 if one.is_closed() => {
                if !state::CONNECTED.contains(&socket.state.get()) {
                    return wrong("the socket has no file and is not connected");
                }
            }
            0 => {
                let of = resolve(tree, Kind::InetSocket, id.into(), id)?;
                if of.kind() != FileKind::Socket {
                    return wrong("the file is not a socket");
                }
            }
            listener => {
                let Some(listener) = listeners.get(&listener).filter(|_| id >= FIRST_WAITING)
                else {
                    return wrong("its listener is missing");
                };
                if !is_refused && !inet::can_wait(socket, &listener.socket) {
                    return wrong("the connection does not match its listener");
                }
            }
        }
        let is_foreign = |(datagram, _): &(Datagram, _)| !inet::can_receive(socket, datagram);
        if !is_refused && one.datagrams.iter().any(is_foreign) {
            return invalid(
                Kind::Datagram,
                id.into(),
                "the datagram does not match its socket",
            );
        }
        let is_family = [IPV4, IPV6].contains(&socket.family.get());
        let ports = [socket.port.get(), socket.peer_port.get()];
        let has_ports = ports.iter().all(|port| u16::try_from(*port).is_ok());
        if !is_family || !has_ports || socket.flags.get() & !property::ALL != 0 {
            return wrong("invalid address family, port or flags");
        }
        let is_stream = one.kind() == libc::SOCK_STREAM as u32;
        let is_connection = is_stream && state::CONNECTED.contains(&socket.state.get());
        if let Some(translation) = &one.translation {
            let is_known = translation.flags.get() & !BEGUN_INSIDE == 0;
            let has_port = one.outside().is_some_and(|end| end.port() != 0);
            if !is_connection || !is_known || !has_port || tree.network.is_none() {
                return invalid(Kind::Translation, id.into(), "invalid NAT entry");
            }
        }
        let Some(connection) = &one.connection else {
            let has_stray_bytes = !one.received.is_empty() && !one.has(property::SHUT);
            match is_connection || has_stray_bytes || !one.sent.is_empty() {
                true => return Err(ImageError::Missing(Kind::TcpConnection)),
                false => continue,
            }
        };
        if !is_connection || inet::connection(socket, connection).is_err() {
            return invalid(
                Kind::TcpConnection,
                id.into(),
                "invalid TCP connection state",
            );
        }
        let lengths = [
            (one.received.len(), inet::received(socket, connection)),
            (one.sent.len(), inet::sent(socket, connection)),
        ];
        // A survey carries no queued data.
        let fits = |(length, told): &(usize, u32)| *length == 0 || *length == *told as usize;
        if !lengths.iter().all(fits) {
            return invalid(
                Kind::TcpData,
                id.into(),
                "the queued data does not match the sequence numbers",
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::tree::TreeCodec;
    use pmig_fixtures::file;
    use pmig_image::inet::mapped;
    use pmig_image::inet::to_wire;
    use pmig_image::process::Image;
    use pmig_image::sockopt::OptionValue;
    use pmig_wire::inet::InetSocket;
    use pmig_wire::inet::MovedAddress;
    use std::net::IpAddr;
    use std::net::Ipv6Addr;
    use zerocopy::FromZeros;

    /// Builds a connection in `CLOSE_WAIT` with queued data in both directions.
    fn tree() -> Tree {
        let mut tree = Tree::from(Image::empty(5));
        tree.files.push(file(3, FileKind::Socket, ""));
        let mut socket = InetSocket::new_zeroed();
        socket.socket.set(3);
        socket.family.set(IPV4);
        socket.protocol.set(TCP);
        socket.state.set(state::CLOSE_WAIT);
        socket.port.set(80);
        socket.peer_port.set(4711);
        socket.address[..4].copy_from_slice(&[10, 0, 0, 1]);
        socket.peer[..4].copy_from_slice(&[10, 0, 0, 2]);
        let mut connection = TcpConnection::new_zeroed();
        connection.socket.set(3);
        // Sequence numbers wrap around.
        connection.receive_first.set(u32::MAX);
        connection.receive_next.set(2);
        connection.send_first.set(10);
        connection.send_next.set(11);
        connection.send_end.set(10 + 40_000);
        tree.inet_sockets.push(InetSocketImage {
            connection: Some(connection),
            received: vec![1; 2],
            sent: vec![2; 40_000],
            options: vec![OptionValue {
                level: 6,
                name: 1,
                value: vec![1, 0, 0, 0],
            }],
            ..InetSocketImage::new(socket)
        });
        let (family, address) = to_wire(IpAddr::from([10, 0, 0, 1]));
        tree.addresses.push(MovedAddress {
            flags: 0.into(),
            family: family.into(),
            prefix: 24.into(),
            address,
        });
        tree
    }

    #[test]
    fn sockets_are_read_as_they_were_written() {
        let mut tree = tree();
        assert_eq!(Tree::from_records(&tree.to_records()).as_ref(), Ok(&tree));
        let end = &tree.inet_sockets[0];
        assert_eq!(end.own().to_string(), "10.0.0.1:80");
        assert_eq!(end.peer().to_string(), "10.0.0.2:4711");
        let mapped = Ipv6Addr::from(mapped(&tree.addresses[0]));
        assert_eq!(mapped.to_string(), "::ffff:10.0.0.1");
        // A survey carries no queued data.
        tree.inet_sockets[0].received.clear();
        tree.inet_sockets[0].sent.clear();
        assert_eq!(Tree::from_records(&tree.to_records()).as_ref(), Ok(&tree));
    }

    /// Builds the connection of [`tree`] in the accept queue of a listener.
    fn waiting() -> Tree {
        let mut tree = tree();
        let mut listener = tree.inet_sockets[0].socket;
        listener.state.set(state::LISTEN);
        let end = &mut tree.inet_sockets[0];
        end.socket.socket.set(FIRST_WAITING);
        end.socket.listener.set(3);
        end.sent.clear();
        if let Some(connection) = &mut end.connection {
            connection.socket.set(FIRST_WAITING);
        }
        tree.inet_sockets.insert(0, InetSocketImage::new(listener));
        tree
    }

    #[test]
    fn a_pending_connection_must_match_its_listener() {
        assert_eq!(validate(&waiting()), Ok(()));
        let changes: [fn(&mut [InetSocketImage]); 5] = [
            |ends| ends[0].socket.family.set(IPV6),
            |ends| ends[1].socket.family.set(IPV6),
            |ends| ends[0].socket.protocol.set(pmig_wire::inet::UDP),
            |ends| ends[0].socket.flags.set(property::RAW),
            |ends| ends[1].socket.state.set(state::LAST_ACK),
        ];
        let id = FIRST_WAITING.into();
        let refusal = invalid(
            Kind::InetSocket,
            id,
            "the connection does not match its listener",
        );
        for (index, change) in changes.into_iter().enumerate() {
            let mut tree = waiting();
            change(&mut tree.inet_sockets);
            assert_eq!(validate(&tree), refusal, "{index}");
        }
    }

    #[test]
    fn a_queued_datagram_must_match_the_socket_family() {
        for (own, sent, fits) in [(IPV4, IPV4, true), (IPV6, IPV4, true), (IPV4, IPV6, false)] {
            let mut tree = tree();
            let mut socket = tree.inet_sockets[0].socket;
            socket.protocol.set(pmig_wire::inet::UDP);
            socket.state.set(state::CLOSE);
            socket.family.set(own);
            let mut datagram = Datagram::new_zeroed();
            datagram.family.set(sent);
            tree.inet_sockets[0] = InetSocketImage {
                datagrams: vec![(datagram, vec![1])],
                ..InetSocketImage::new(socket)
            };
            assert_eq!(validate(&tree).is_ok(), fits, "{own} {sent}");
        }
    }

    #[test]
    fn invalid_records_are_refused() {
        let changes: [fn(&mut Tree); 11] = [
            |tree| tree.inet_sockets[0].connection = None,
            |tree| tree.inet_sockets.push(tree.inet_sockets[0].clone()),
            |tree| tree.inet_sockets[0].received.push(0),
            |tree| tree.inet_sockets[0].sent.truncate(1),
            |tree| tree.inet_sockets[0].socket.state.set(state::LISTEN),
            |tree| tree.inet_sockets[0].socket.port.set(1 << 16),
            |tree| tree.inet_sockets[0].socket.family.set(1),
            |tree| tree.inet_sockets[0].socket.listener.set(3),
            |tree| tree.files[0].file.kind.set(FileKind::Pipe as u16),
            |tree| tree.addresses[0].prefix.set(33),
            |tree| tree.addresses[0].address = [0; 16],
        ];
        for (index, change) in changes.into_iter().enumerate() {
            let mut tree = tree();
            change(&mut tree);
            assert!(validate(&tree).is_err(), "{index}");
        }
    }
}
