// SPDX-License-Identifier: GPL-2.0
//! Decodes, encodes and validates the image records of unix sockets.

use pmig_host::paths::split;
use pmig_image::error::ImageError;
use pmig_image::limits::MAX_FILES;
use pmig_image::limits::MAX_PIPE_BYTES;
use pmig_image::records::charge;
use pmig_image::records::Buffer;
use pmig_image::references::invalid;
use pmig_image::references::resolve;
use pmig_image::tree::Tree;
use pmig_image::tree::Uses;
use pmig_image::unix::UnixQueuedMessage;
use pmig_image::unix::UnixSocketImage;
use pmig_wire::file::FileKind;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use pmig_wire::unix::message;
use pmig_wire::unix::property;
use pmig_wire::unix::UnixFile;
use pmig_wire::unix::UnixMessage;
use pmig_wire::unix::UnixPeer;
use pmig_wire::unix::UnixSocket;
use pmig_wire::unix::DATAGRAM;
use pmig_wire::unix::MAX_NAME;
use pmig_wire::unix::MAX_PATH;
use pmig_wire::unix::MAX_RIGHTS;
use pmig_wire::unix::OF_IN_FLIGHT;
use pmig_wire::unix::OF_PENDING;
use pmig_wire::unix::PACKETS;
use pmig_wire::unix::PATH_GONE;
use pmig_wire::unix::STREAM;
use std::cell::LazyCell;
use std::collections::HashMap;
use std::collections::HashSet;
use zerocopy::FromZeros;

/// Message bytes per record; stays below the payload limit together with the `SCM_RIGHTS` files.
const PIECE: usize = 32 * 1024;
/// Maximum message size: the largest `SO_SNDBUF`.
const MAX_MESSAGE: usize = 1 << 30;
/// `-1` means "unchanged" to `chown`.
const NOBODY: u32 = u32::MAX;

/// Decodes a `UnixSocket` record.
pub(crate) fn take_socket(tree: &mut Tree, record: &Record<'_>) -> Result<(), ImageError> {
    let (socket, name) = record.parse::<UnixSocket>().map_err(ImageError::Decode)?;
    if tree.unix_sockets.len() >= MAX_FILES {
        return Err(ImageError::TooMany(Kind::UnixSocket));
    }
    tree.unix_sockets.push(UnixSocketImage {
        socket: *socket,
        name: name.to_vec(),
        file: None,
    });
    Ok(())
}

/// Decodes a `UnixFile` record, which must follow its socket.
pub(crate) fn take_file(tree: &mut Tree, record: &Record<'_>) -> Result<(), ImageError> {
    let (file, _) = record.parse::<UnixFile>().map_err(ImageError::Decode)?;
    match tree.unix_sockets.last_mut() {
        Some(end) if end.socket.file == file.file && end.file.is_none() => {
            end.file = Some(*file);
            Ok(())
        }
        _ => invalid(
            Kind::UnixFile,
            file.file.get().into(),
            "it belongs to no socket",
        ),
    }
}

/// Decodes a `UnixMessage` record. `size` accumulates the size of all message records.
pub(crate) fn take_message(
    tree: &mut Tree,
    size: &mut usize,
    record: &Record<'_>,
) -> Result<(), ImageError> {
    let (message, tail) = record.parse::<UnixMessage>().map_err(ImageError::Decode)?;
    let id = u64::from(message.file.get());
    let wrong = |reason| invalid(Kind::UnixMessage, id, reason);
    charge(size, MAX_PIPE_BYTES, record)?;
    let count = message.rights.get() as usize;
    if count > MAX_RIGHTS {
        return wrong("too many SCM_RIGHTS files");
    }
    let Some((rights, bytes)) = tail.split_at_checked(count * 4) else {
        return wrong("the SCM_RIGHTS files are truncated");
    };
    if message.flags.get() & message::CONTINUES != 0 {
        return match tree.unix_messages.last_mut() {
            Some(last)
                if last.message.file == message.file
                    && last.bytes.len() + bytes.len() <= MAX_MESSAGE
                    && count == 0 =>
            {
                last.bytes.extend_from_slice(bytes);
                Ok(())
            }
            _ => wrong("it continues no message"),
        };
    }
    let rights = rights.as_chunks().0.iter();
    let rights = rights.copied().map(u32::from_le_bytes).collect();
    tree.unix_messages.push(UnixQueuedMessage {
        message: *message,
        rights,
        bytes: bytes.to_vec(),
    });
    Ok(())
}

/// Appends the sockets, each followed by its socket file, then the queued messages.
pub(crate) fn encode(tree: &Tree, out: &mut Buffer) {
    for end in &tree.unix_sockets {
        out.record(&end.socket, &end.name);
        out.records(end.file.as_slice());
    }
    for waiting in &tree.unix_messages {
        let mut tail: Vec<u8> = waiting
            .rights
            .iter()
            .flat_map(|right| right.to_le_bytes())
            .collect();
        let (first, rest) = waiting.bytes.split_at(waiting.bytes.len().min(PIECE));
        tail.extend_from_slice(first);
        out.record(&waiting.message, &tail);
        let mut more = waiting.message;
        more.flags.set(message::CONTINUES);
        more.rights.set(0);
        for piece in rest.chunks(PIECE) {
            out.record(&more, piece);
        }
    }
}

/// Checks that each record belongs to a socket and has valid values, and that references resolve.
pub(crate) fn validate(tree: &Tree) -> Result<(), ImageError> {
    let mut seen = HashSet::new();
    for end in &tree.unix_sockets {
        let id = u64::from(end.id());
        let wrong = |reason| invalid(Kind::UnixSocket, id, reason);
        let own = &end.socket;
        let is_pending = tree.socket_states.pending.contains_key(&end.id());
        if !is_pending && resolve(tree, Kind::UnixSocket, id, end.id())?.kind() != FileKind::Socket
        {
            return wrong("the file is not a socket");
        }
        if !seen.insert(end.id()) {
            return Err(ImageError::Duplicate(Kind::UnixSocket, id));
        }
        if end.name.len() > MAX_NAME {
            return wrong("the name is too long");
        }
        if own.shutdown.get() > 3 || own.flags.get() & !property::ALL != 0 {
            return wrong("unknown flags");
        }
        if ![STREAM, DATAGRAM, PACKETS].contains(&own.kind.get()) {
            return wrong("unknown socket type");
        }
        if end.has(property::PATH) != end.file.is_some() {
            return wrong("the socket file does not match the kind of name");
        }
        if let Some(file) = &end.file {
            let is_path = split(&end.name).is_some() && !end.name.contains(&0);
            let is_movable = is_path && end.name.len() <= MAX_PATH;
            if !is_movable && !end.has(property::ODD_PATH) && !end.has(property::PLACED) {
                return wrong("the name is not a usable path");
            }
            let is_owned = file.uid.get() != NOBODY && file.gid.get() != NOBODY;
            if !is_owned || file.flags.get() & !PATH_GONE != 0 || file.mode.get() > 0o7777 {
                return wrong("invalid owner, flags or mode of the socket file");
            }
        }
        let has_lost_peer = end.has(property::PEER_CLOSED) && own.kind.get() != DATAGRAM;
        if end.has(property::RESET) && !has_lost_peer {
            return wrong("only a closed peer resets a connection");
        }
        let times = [own.send_timeout.get(), own.receive_timeout.get()];
        let sizes = [own.send_buffer, own.receive_buffer, own.low_water].map(|size| size.get());
        if times.iter().any(|time| i64::try_from(*time).is_err())
            || sizes.iter().any(|size| i32::try_from(*size).is_err())
        {
            return wrong("a value is out of range");
        }
    }
    let is_socket = |id: u32| id == 0 || seen.contains(&id);
    for end in &tree.unix_sockets {
        let kind = |id| tree.unix_socket(id).map(|end| end.socket.kind);
        if end.peer() != 0 && kind(end.peer()) != Some(end.socket.kind) {
            let id = u64::from(end.id());
            return invalid(
                Kind::UnixSocket,
                id,
                "its peer is missing or of another type",
            );
        }
    }
    for waiting in &tree.unix_messages {
        let id = waiting.message.file.get();
        let sender = waiting.message.sender.get();
        if id == 0 || !is_socket(id) || !is_socket(sender) {
            return invalid(Kind::UnixMessage, id.into(), "unknown socket");
        }
        if waiting.message.flags.get() & !message::ALL != 0 {
            return invalid(Kind::UnixMessage, id.into(), "unknown flags");
        }
        for right in &waiting.rights {
            resolve(tree, Kind::UnixMessage, id.into(), *right)?;
        }
    }
    Ok(())
}

/// Checks that each socket has a record, and a name that can be bound again.
pub(crate) fn complete(tree: &Tree) -> Result<(), ImageError> {
    let mut all = tree.unix_sockets.iter();
    if let Some(end) = all.find(|end| end.has(property::ODD_PATH)) {
        return invalid(
            Kind::UnixSocket,
            end.id().into(),
            "the name is not a usable path",
        );
    }
    let mut sockets = tree.files.iter().filter(|of| of.kind() == FileKind::Socket);
    match sockets.all(|of| tree.knows_socket(of.id())) {
        true => Ok(()),
        false => Err(ImageError::Missing(Kind::UnixSocket)),
    }
}

/// Returns the `SO_PEERCRED` records for the module. They cover the sockets whose first holder is the process at index
/// `place`, and those that are reachable only through such a socket.
pub(crate) fn makers(tree: &Tree, uses: &Uses<'_>, place: usize) -> Vec<UnixPeer> {
    let known: LazyCell<HashSet<u32>, _> = LazyCell::new(|| tree.numbers().collect());
    let first = |id: u32| uses.descriptors(id).first().copied();
    // Sockets without a descriptor are reached through the one that holds them.
    let holders: LazyCell<HashMap<u32, (u32, u32)>, _> = LazyCell::new(|| {
        let flying = tree.in_flight().into_iter();
        let flying = flying.filter(|one| first(one.carrier).is_some());
        let flying = flying.map(|one| (one.file, (one.carrier, OF_IN_FLIGHT | one.index)));
        let mut counts: HashMap<u32, u32> = HashMap::new();
        let pending = tree.socket_states.pending.iter().map(|(id, listener)| {
            let count = counts.entry(*listener).or_default();
            let index = std::mem::replace(count, *count + 1);
            (*id, (*listener, OF_PENDING | index))
        });
        flying.chain(pending).collect()
    });
    let mut all = Vec::new();
    for end in &tree.unix_sockets {
        if !end.has(property::PEER_CREDENTIALS) {
            continue;
        }
        let own = first(end.id()).map(|found| (found, 0));
        let through = || first(end.peer()).map(|found| (found, 1));
        let held = || {
            let (id, other) = holders.get(&end.id())?;
            Some((first(*id)?, *other))
        };
        let Some((holder, other)) = own.or_else(through).or_else(held) else {
            continue;
        };
        if holder.place != place {
            continue;
        }
        let mut peer = UnixPeer::new_zeroed();
        peer.fd = holder.descriptor.fd;
        peer.tid.set(holder.tid);
        peer.other.set(other);
        // The PID of a process outside the tree may name another process on this host.
        if known.contains(&end.socket.peer_pid.get()) {
            peer.pid = end.socket.peer_pid;
        }
        peer.uid = end.socket.peer_uid;
        peer.gid = end.socket.peer_gid;
        all.push(peer);
    }
    all
}
