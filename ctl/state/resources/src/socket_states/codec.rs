// SPDX-License-Identifier: GPL-2.0
//! Decodes, encodes and validates the less common state of sockets.

use pmig_host::paths::split;
use pmig_image::error::ImageError;
use pmig_image::limits::MAX_FILES;
use pmig_image::records::Buffer;
use pmig_image::references::invalid;
use pmig_image::socket_states::SocketFileLocation;
use pmig_image::tree::Tree;
use pmig_image::unix::UnixSocketImage;
use pmig_wire::inet;
use pmig_wire::inet::InetShutdown;
use pmig_wire::inet::SocketCause;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use pmig_wire::unix::property;
use pmig_wire::unix::UnixPending;
use pmig_wire::unix::UnixPlace;
use pmig_wire::unix::DATAGRAM;
use pmig_wire::unix::FIRST_PENDING;
use pmig_wire::unix::PLACE_LINKED;
use std::collections::BTreeMap;

fn insert<T>(all: &mut BTreeMap<u32, T>, kind: Kind, id: u32, one: T) -> Result<(), ImageError> {
    if all.len() >= MAX_FILES {
        return Err(ImageError::TooMany(kind));
    }
    match all.insert(id, one) {
        Some(_) => Err(ImageError::Duplicate(kind, id.into())),
        None => Ok(()),
    }
}

/// The longest text of a [`SocketCause`].
const MAX_CAUSE: usize = 128;

/// Decodes a `UnixPlace`, `UnixPending`, `SocketCause` or `InetShutdown` record.
pub(crate) fn take(tree: &mut Tree, record: &Record<'_>) -> Result<(), ImageError> {
    let (states, kind) = (&mut tree.socket_states, record.kind);
    match kind {
        Kind::UnixPlace => {
            let (own, path) = record.parse::<UnixPlace>().map_err(ImageError::Decode)?;
            let (id, flags) = (own.file.get(), own.flags.get());
            if flags & !PLACE_LINKED != 0 || path.len() >= libc::PATH_MAX as usize {
                return invalid(kind, id.into(), "unknown flags, or the path is too long");
            }
            let place = SocketFileLocation {
                path: path.to_vec(),
                is_linked: flags != 0,
            };
            insert(&mut states.places, kind, id, place)
        }
        Kind::SocketCause => {
            let (own, text) = record.parse::<SocketCause>().map_err(ImageError::Decode)?;
            let id = own.socket.get();
            if text.len() > MAX_CAUSE {
                return invalid(kind, id.into(), "it is too long");
            }
            // A TCP and a unix connection that wait to be accepted can have one ID.
            let causes = &mut states.causes;
            causes.remove(&id);
            insert(causes, kind, id, text.to_vec())
        }
        Kind::UnixPending => {
            let (own, _) = record.parse::<UnixPending>().map_err(ImageError::Decode)?;
            let (id, listener) = (own.socket.get(), own.listener.get());
            insert(&mut states.pending, kind, id, listener)
        }
        _ => {
            let (own, _) = record.parse::<InetShutdown>().map_err(ImageError::Decode)?;
            insert(&mut states.shutdowns, kind, own.socket.get(), *own)
        }
    }
}

/// Appends the records of all socket states.
pub(crate) fn encode(tree: &Tree, buffer: &mut Buffer) {
    let states = &tree.socket_states;
    for (id, text) in &states.causes {
        buffer.record(
            &SocketCause {
                socket: (*id).into(),
            },
            text,
        );
    }
    for (id, place) in &states.places {
        let own = UnixPlace {
            file: (*id).into(),
            flags: if place.is_linked { PLACE_LINKED } else { 0 }.into(),
        };
        buffer.record(&own, &place.path);
    }
    for (id, listener) in &states.pending {
        let (socket, listener) = ((*id).into(), (*listener).into());
        buffer.record(&UnixPending { socket, listener }, &[]);
    }
    for own in states.shutdowns.values() {
        buffer.record(own, &[]);
    }
}

/// Returns whether `id` is the unnamed server end of a connection that `listener` can accept.
fn is_pending(tree: &Tree, id: u32, listener: u32) -> bool {
    let (Some(end), Some(listener)) = (tree.unix_socket(id), tree.unix_socket(listener)) else {
        return false;
    };
    let has_client = match tree.unix_socket(end.peer()) {
        Some(client) => {
            client.peer() == id && client.id() < FIRST_PENDING && !client.has(property::LISTENING)
        }
        None => {
            end.has(property::PEER_CLOSED)
                || end.has(property::PEER_OUTSIDE) && listener.has(property::PENDING)
        }
    };
    id >= FIRST_PENDING
        && has_client
        && end.name.is_empty()
        && !end.has(property::LISTENING)
        && listener.has(property::LISTENING)
        && listener.socket.kind == end.socket.kind
        && end.socket.kind.get() != DATAGRAM
}

/// Checks that each record belongs to a socket that can be in that state.
pub(crate) fn validate(tree: &Tree) -> Result<(), ImageError> {
    let states = &tree.socket_states;
    for (id, place) in &states.places {
        let is_bound = |end: &UnixSocketImage| {
            end.file.is_some() && !end.name.is_empty() && !end.name.contains(&0)
        };
        if !tree.unix_socket(*id).is_some_and(is_bound) {
            return invalid(
                Kind::UnixPlace,
                (*id).into(),
                "the socket is missing or not bound to a path",
            );
        }
        if split(&place.path).is_none() || place.path.contains(&0) {
            return invalid(Kind::UnixPlace, (*id).into(), "invalid path");
        }
    }
    for end in &tree.unix_sockets {
        if end.has(property::PLACED) && !states.places.contains_key(&end.id()) {
            return Err(ImageError::Missing(Kind::UnixPlace));
        }
    }
    for (id, listener) in &states.pending {
        if !is_pending(tree, *id, *listener) {
            let reason = "the listener cannot have this connection";
            return invalid(Kind::UnixPending, (*id).into(), reason);
        }
    }
    let mut known = 0;
    for end in &tree.inet_sockets {
        let Some(own) = states.shutdowns.get(&end.id()) else {
            match end.has(inet::property::SHUT) {
                true => return Err(ImageError::Missing(Kind::InetShutdown)),
                false => continue,
            }
        };
        known += 1;
        if !own.fits(&end.socket) || !(end.received.is_empty() || own.has_queue(&end.socket)) {
            let reason = "the socket cannot be in this state";
            return invalid(Kind::InetShutdown, end.id().into(), reason);
        }
    }
    match known == states.shutdowns.len() {
        true => Ok(()),
        false => Err(ImageError::Missing(Kind::InetSocket)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::tree::TreeCodec;
    use pmig_fixtures::file;
    use pmig_image::inet::InetSocketImage;
    use pmig_image::process::Image;
    use pmig_wire::file::FileKind;
    use pmig_wire::inet::InetSocket;
    use pmig_wire::unix::UnixFile;
    use pmig_wire::unix::UnixSocket;
    use pmig_wire::unix::STREAM;
    use zerocopy::FromZeros;

    fn end(id: u32, peer: u32, flags: u32, name: &[u8]) -> UnixSocketImage {
        let mut socket = UnixSocket::new_zeroed();
        socket.file.set(id);
        socket.peer.set(peer);
        socket.kind.set(STREAM);
        socket.flags.set(flags);
        let file = (flags & property::PATH != 0).then(|| UnixFile {
            file: id.into(),
            ..UnixFile::new_zeroed()
        });
        let name = name.to_vec();
        UnixSocketImage { socket, name, file }
    }

    /// Builds a listener with a relative name, its pending connection and client, and a TCP connection that was reset.
    fn tree() -> Tree {
        let mut tree = Tree::from(Image::empty(5));
        tree.files = (1..=3).map(|id| file(id, FileKind::Socket, "")).collect();
        let listens = property::LISTENING | property::PATH | property::PLACED;
        tree.unix_sockets = vec![
            end(1, 0, listens, b"socket"),
            end(2, FIRST_PENDING, 0, b""),
            end(FIRST_PENDING, 2, 0, b""),
        ];
        let mut socket = InetSocket::new_zeroed();
        socket.socket.set(3);
        socket.family.set(inet::IPV4);
        socket.protocol.set(inet::TCP);
        socket.state.set(inet::state::CLOSE);
        socket.flags.set(inet::property::SHUT);
        socket.shutdown.set(3);
        tree.inet_sockets.push(InetSocketImage {
            received: b"unread".to_vec(),
            ..InetSocketImage::new(socket)
        });
        let mut left = InetShutdown::new_zeroed();
        left.socket.set(3);
        left.connect.set(inet::connect::CONNECTED);
        left.peer_port.set(80);
        let place = SocketFileLocation {
            path: b"/run/socket".to_vec(),
            is_linked: false,
        };
        let states = &mut tree.socket_states;
        states.places.insert(1, place);
        states.pending.insert(FIRST_PENDING, 1);
        states.shutdowns.insert(3, left);
        tree
    }

    #[test]
    fn states_are_read_as_they_were_written() {
        let tree = tree();
        assert_eq!(Tree::from_records(&tree.to_records()), Ok(tree));
    }

    #[test]
    fn impossible_states_are_refused() {
        let changes: [fn(&mut Tree); 10] = [
            |tree| tree.socket_states.places.clear(),
            |tree| tree.socket_states.shutdowns.clear(),
            |tree| tree.socket_states.pending.extend([(FIRST_PENDING, 2)]),
            |tree| tree.socket_states.pending.extend([(2, 1)]),
            |tree| tree.unix_sockets[0].name.clear(),
            |tree| tree.unix_sockets[1].socket.peer.set(0),
            |tree| tree.inet_sockets[0].socket.state.set(inet::state::LISTEN),
            |tree| tree.inet_sockets[0].socket.protocol.set(inet::UDP),
            |tree| tree.inet_sockets[0].socket.shutdown.set(0),
            |tree| tree.inet_sockets[0].socket.error.set(4096),
        ];
        assert_eq!(validate(&tree()), Ok(()));
        for (index, change) in changes.into_iter().enumerate() {
            let mut tree = tree();
            change(&mut tree);
            assert!(validate(&tree).is_err(), "{index}");
        }
    }
}
