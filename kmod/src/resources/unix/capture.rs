// SPDX-License-Identifier: GPL-2.0

//! Captures unix sockets: their peers, queued messages and in-flight files.

use crate::kx::file::FileRef;
use crate::kx::prelude::*;
use crate::kx::task::Task;
use crate::kx::unix::BoundFile;
use crate::kx::unix::Facts;
use crate::kx::unix::Message;
use crate::kx::unix::Name;
use crate::kx::unix::Pending;
use crate::kx::unix::UnixRef;
use crate::kx::unix::MAX_MESSAGES;
use crate::kx::unix::MAX_PENDING;
use crate::resources::files::Files;
use crate::resources::records::Records;
use kernel::bindings;
use kernel::rbtree::RBTree;
use pmig_wire::inet::SocketCause;
use pmig_wire::unix::message;
use pmig_wire::unix::property;
use pmig_wire::unix::UnixFile;
use pmig_wire::unix::UnixMessage;
use pmig_wire::unix::UnixPending;
use pmig_wire::unix::UnixSocket;
use pmig_wire::unix::DATAGRAM;
use pmig_wire::unix::FIRST_PENDING;
use pmig_wire::unix::MAX_PATH;
use zerocopy::little_endian::U32;

/// Message bytes per record. Together with the file IDs this stays within the payload limit.
const PIECE: usize = 32 * 1024;

/// Adds the files that are in flight (`SCM_RIGHTS`) in the known sockets.
pub(crate) fn add_in_flight(files: &mut Files) -> Result {
    let Some(task) = files.any_task().cloned() else {
        return Ok(());
    };
    let mut id = 1u32;
    // An in-flight file may itself be a socket with files in flight. Each is scanned once.
    while let Some(file) = files.file(id) {
        let mut found = KVVec::new();
        if let Some(socket) = UnixRef::of(file) {
            find_in_flight(&task, socket, &mut found)?;
            for pending in (0..MAX_PENDING).map_while(|index| socket.pending(index)) {
                find_in_flight(&task, pending.socket(), &mut found)?;
            }
        }
        for file in found {
            files.held_by_kernel(file)?;
        }
        id = id.saturating_add(1);
    }
    Ok(())
}

fn find_in_flight(task: &Task, socket: UnixRef<'_>, found: &mut KVVec<FileRef>) -> Result {
    for index in 0..MAX_MESSAGES {
        let each = |file| Ok(found.push(file, GFP_KERNEL)?);
        if socket.message(task, index, 0, &mut [], each)?.is_none() {
            break;
        }
    }
    Ok(())
}

/// The accept queues of all listeners, read once, so that both ends of a connection are described alike even if it is accepted
/// meanwhile.
struct Queues {
    /// The connections, each with the IDs of its listener and its client; 0 for a client that is closed or outside.
    connections: KVVec<(Pending, u32, u32)>,
    /// The IDs of these connections, by client ID.
    of_client: RBTree<u32, u32>,
    /// Listeners that have other connections, or clients outside.
    incomplete: KVVec<u32>,
}

impl Queues {
    fn of(files: &Files, task: &Task) -> Result<Self> {
        let mut all = Self {
            connections: KVVec::new(),
            of_client: RBTree::new(),
            incomplete: KVVec::new(),
        };
        for (id, file) in files.all() {
            if let Some(socket) = UnixRef::of(file) {
                if !all.add(files, task, id, socket)? {
                    all.incomplete.push(id, GFP_KERNEL)?;
                }
            }
        }
        Ok(all)
    }

    /// Adds the queue of one socket. Returns whether all of it can be restored.
    fn add(&mut self, files: &Files, task: &Task, id: u32, socket: UnixRef<'_>) -> Result<bool> {
        let mut is_complete = socket.pending(MAX_PENDING).is_none();
        for pending in (0..MAX_PENDING).map_while(|index| socket.pending(index)) {
            let facts = pending.socket().facts(task);
            let client = files.id_at(facts.peer.file);
            // `accept` reports the name even of a closed client, which is not restored.
            let is_lost = client == 0 && facts.peer.is_closed && facts.peer.has_name;
            if is_lost || self.of_client.get(&client).is_some() {
                is_complete = false;
                continue;
            }
            // The agent may find the client in another tree that migrates too.
            is_complete &= client != 0 || facts.peer.is_closed;
            if client != 0 {
                let own = FIRST_PENDING
                    .saturating_add(u32::try_from(self.connections.len()).map_err(|_| E2BIG)?);
                self.of_client
                    .try_create_and_insert(client, own, GFP_KERNEL)?;
            }
            self.connections.push((pending, id, client), GFP_KERNEL)?;
        }
        Ok(is_complete)
    }
}

/// Returns the flags that depend on the peer, the name and the length of the queue.
fn flags_of(facts: &Facts, peer_id: u32, is_special: bool) -> u32 {
    let Facts {
        socket,
        peer,
        name,
        file,
        ..
    } = facts;
    let is_odd = |file: &BoundFile| file.is_odd || name.as_bytes().len() > MAX_PATH;
    let is_outside = peer.exists && peer_id == 0 && !peer.is_closed && !peer.is_pending;
    let is_reset = socket.error.get() == bindings::ECONNRESET
        && peer.is_closed
        && socket.kind.get() != DATAGRAM;
    let all = [
        (is_outside, property::PEER_OUTSIDE),
        (peer.is_closed, property::PEER_CLOSED),
        (peer.is_pending, property::PEER_PENDING),
        (is_reset, property::RESET),
        (is_special, property::SPECIAL),
        (file.is_some(), property::PATH),
        (file.as_ref().is_some_and(is_odd), property::ODD_PATH),
    ];
    let set = all.into_iter().filter(|(is_set, _)| *is_set);
    set.fold(0, |sum, (_, bit)| sum | bit)
}

/// Captures all known sockets. Queued data is captured only for frozen processes.
pub(crate) fn capture(records: &mut Records, files: &Files, is_frozen: bool) -> Result {
    let Some(task) = files.any_task() else {
        return Ok(());
    };
    let queues = Queues::of(files, task)?;
    let mut buffer = KVVec::new();
    let mut whole =
        |records: &mut Records, id, socket: UnixRef<'_>, facts: &Facts, peer| -> Result {
            if is_frozen {
                buffer.resize(PIECE, 0u8, GFP_KERNEL)?;
            }
            describe(records, task, (id, socket), facts, peer)?;
            for index in 0..MAX_MESSAGES {
                if !describe_message(records, files, task, (id, socket, index), &mut buffer)? {
                    break;
                }
            }
            Ok(())
        };
    for (id, file) in files.all() {
        let Some(socket) = UnixRef::of(file) else {
            continue;
        };
        let mut facts = socket.facts(task);
        let mut peer = files.id_at(facts.peer.file);
        if queues.incomplete.contains(&id) {
            facts.socket.flags |= property::PENDING;
        }
        if let Some(own) = queues.of_client.get(&id) {
            (peer, facts.peer.is_pending, facts.peer.is_closed) = (*own, false, false);
        }
        whole(records, id, socket, &facts, peer)?;
    }
    for (id, (pending, listener, client)) in (FIRST_PENDING..).zip(queues.connections.iter()) {
        let mut facts = pending.socket().facts(task);
        // It inherits its name from the listener.
        (facts.name, facts.file) = (Name::NONE, None);
        facts.peer.is_closed &= *client == 0;
        whole(records, id, pending.socket(), &facts, *client)?;
        records.add(&UnixPending {
            socket: U32::new(id),
            listener: U32::new(*listener),
        })?;
    }
    Ok(())
}

fn describe(
    records: &mut Records,
    task: &Task,
    (id, socket): (u32, UnixRef<'_>),
    facts: &Facts,
    peer: u32,
) -> Result {
    let last = MAX_MESSAGES.saturating_sub(1);
    let is_crowded = socket
        .message(task, last, 0, &mut [], |_| Ok(()))?
        .is_some();
    let cause = facts
        .cause
        .or(is_crowded.then_some("too many queued messages"));
    let record = UnixSocket {
        file: U32::new(id),
        peer: U32::new(peer),
        flags: facts.socket.flags | flags_of(facts, peer, cause.is_some()),
        ..facts.socket
    };
    let mut name = facts.name.as_bytes();
    if name.first().is_some_and(|byte| *byte != 0) {
        // The length of a pathname address includes the terminating NUL.
        let end = name.iter().position(|byte| *byte == 0);
        name = name.get(..end.unwrap_or(name.len())).unwrap_or_default();
    }
    records.add_with_tail(&record, name)?;
    if let Some(cause) = cause {
        records.add_with_tail(
            &SocketCause {
                socket: record.file,
            },
            cause.as_bytes(),
        )?;
    }
    match &facts.file {
        Some(file) => records.add(&UnixFile {
            file: U32::new(id),
            ..file.record
        }),
        None => Ok(()),
    }
}

fn record_of(files: &Files, id: u32, found: &Message) -> UnixMessage {
    let mut record = found.record;
    let sender = match found.sender_file {
        0 => 0,
        address => files.id_at(address),
    };
    if sender == 0 && found.sender_has_name {
        record.flags |= message::SENDER_OUTSIDE;
    }
    record.file = U32::new(id);
    record.sender = U32::new(sender);
    record
}

/// Captures the queued message at `index`. Returns whether there is one.
fn describe_message(
    records: &mut Records,
    files: &Files,
    task: &Task,
    (id, socket, index): (u32, UnixRef<'_>, u32),
    buffer: &mut KVVec<u8>,
) -> Result<bool> {
    let mut tail = KVVec::new();
    let mut rights = 0u32;
    let is_frozen = !buffer.is_empty();
    let each = |file: FileRef| {
        let right = files.id_at(file.key());
        // It was sent after the scan for in-flight files. A frozen process got it from outside, and must not migrate
        // without it.
        if right == 0 {
            return if is_frozen { Err(EAGAIN) } else { Ok(()) };
        }
        rights = rights.saturating_add(1);
        Ok(tail.extend_from_slice(&right.to_le_bytes(), GFP_KERNEL)?)
    };
    let Some(found) = socket.message(task, index, 0, buffer, each)? else {
        return Ok(false);
    };
    let bytes = buffer.get(..found.copied as usize).unwrap_or_default();
    tail.extend_from_slice(bytes, GFP_KERNEL)?;
    let mut record = record_of(files, id, &found);
    record.rights = U32::new(rights);
    records.add_with_tail(&record, &tail)?;
    let mut sent = found.copied;
    while sent < found.length && !buffer.is_empty() {
        let Some(more) = socket.message(task, index, sent, buffer, |_| Ok(()))? else {
            return Err(EIO);
        };
        let bytes = buffer.get(..more.copied as usize).unwrap_or_default();
        if bytes.is_empty() {
            return Err(EIO);
        }
        record.rights = U32::new(0);
        record.flags = U32::new(message::CONTINUES);
        records.add_with_tail(&record, bytes)?;
        sent = sent.saturating_add(more.copied);
    }
    Ok(true)
}
