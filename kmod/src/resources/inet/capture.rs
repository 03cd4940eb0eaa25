// SPDX-License-Identifier: GPL-2.0

//! Captures IPv4 and IPv6 sockets, their queued data and their accept queues.

use crate::kx::file::FileRef;
use crate::kx::inet::Facts;
use crate::kx::inet::Hold;
use crate::kx::inet::InetRef;
use crate::kx::inet::MigratingSocket;
use crate::kx::prelude::*;
use crate::kx::time;
use crate::resources::files::Files;
use crate::resources::records::Records;
use pmig_wire::inet::connect;
use pmig_wire::inet::property;
use pmig_wire::inet::state;
use pmig_wire::inet::Datagram;
use pmig_wire::inet::Group;
use pmig_wire::inet::InetShutdown;
use pmig_wire::inet::InetSocket;
use pmig_wire::inet::SocketCause;
use pmig_wire::inet::TcpConnection;
use pmig_wire::inet::TcpData;
use pmig_wire::inet::FIRST_WAITING;
use pmig_wire::inet::MAX_DATAGRAM;
use pmig_wire::inet::RECEIVED;
use pmig_wire::inet::SENT;
use pmig_wire::inet::TCP;
use zerocopy::little_endian::U32;

/// How often the capture is repeated until no connection changes during it.
const ATTEMPTS: usize = 20;
/// How long to wait for handshakes in progress, in milliseconds. A peer that has not answered by then no longer counts.
const HANDSHAKE: u32 = 1100;

fn socket_of(facts: &Facts, (id, listener): (u32, u32), is_frozen: bool) -> InetSocket {
    let mut record = facts.socket;
    record.socket.set(id);
    record.listener.set(listener);
    if facts.is_in_handshake && is_frozen {
        record.flags |= property::BEGINS;
    }
    record
}

fn is_tcp(facts: &Facts) -> bool {
    facts.socket.protocol.get() == TCP && !facts.has(property::RAW)
}

/// Returns the state of a closed or shut down socket, if it differs from a new one. Clears the fields of `socket` that
/// only its former connection needed.
fn shutdown_of(facts: &Facts, socket: &mut InetSocket) -> Option<InetShutdown> {
    let is_tcp = is_tcp(facts);
    if facts.has(property::SPECIAL) || (is_tcp && socket.state.get() != state::CLOSE) {
        return None;
    }
    let mut left = facts.shutdown;
    left.socket = socket.socket;
    let is_shut = socket.shutdown.get() != 0
        || socket.error.get() != 0
        || (is_tcp && left.connect.get() != connect::UNCONNECTED);
    if !is_shut {
        // A failed blocking `connect` leaves its port visible.
        return (left.port.get() > socket.port.get()).then_some(left);
    }
    if is_tcp && socket.peer_port.get() != 0 {
        left.peer_port = core::mem::take(&mut socket.peer_port);
        left.peer = core::mem::take(&mut socket.peer);
        // As `inet_getname()`.
        left.address = match socket.address == [0; 16] {
            true => facts.source,
            false => socket.address,
        };
        if !facts.has(property::OWN_ADDRESS) {
            socket.address = [0; 16];
        }
    }
    let fits = left.fits(socket);
    let flag = if fits {
        property::SHUT
    } else {
        property::SPECIAL
    };
    socket.flags = U32::new(socket.flags.get() | flag);
    fits.then_some(left)
}

fn stays(file: &FileRef, staying: &[usize]) -> bool {
    staying.binary_search(&file.key()).is_ok()
}

/// Returns the open files that do not stay on this host.
fn leaving<'a>(files: &'a Files, staying: &'a [usize]) -> impl Iterator<Item = &'a FileRef> {
    let all = files.all().map(|(_, file)| file);
    all.filter(move |file| !stays(file, staying))
}

/// Waits for a limited time until no connection of the frozen processes is in its handshake.
fn await_handshakes(files: &Files, staying: &[usize]) {
    let begins = |file| {
        InetRef::of(file)
            .and_then(|one| one.facts(0))
            .is_some_and(|facts| facts.is_in_handshake)
    };
    for _ in 0..HANDSHAKE {
        if !leaving(files, staying).any(begins) {
            break;
        }
        time::sleep(1);
    }
}

/// Captures all known sockets. For frozen processes it also captures queued data, makes `holds` drop all packets, and
/// returns the TCP sockets. Those in `staying` are only described.
pub(crate) fn capture(
    records: &mut Records,
    files: &Files,
    is_frozen: bool,
    holds: &mut [Hold],
    staying: &[usize],
) -> Result<KVVec<MigratingSocket>> {
    let mut moving = KVVec::new();
    if is_frozen {
        await_handshakes(files, staying);
        holds.iter_mut().try_for_each(Hold::close)?;
    }
    for file in leaving(files, staying).filter(|_| is_frozen) {
        if let Some(connection) = MigratingSocket::of(file) {
            moving.push(connection, GFP_KERNEL)?;
        }
    }
    // Data that the two ends of a connection sent before the freeze may still be in flight between them.
    for _ in 0..ATTEMPTS {
        let before = is_frozen.then(|| progress(files, staying)).transpose()?;
        let mut found = Records::new();
        describe(&mut found, files, is_frozen, holds, staying)?;
        let is_settled = match before {
            Some(before) => *progress(files, staying)? == *before,
            None => true,
        };
        if is_settled {
            records.append(&found)?;
            return Ok(moving);
        }
    }
    Err(EAGAIN)
}

/// A connection's TCP state, its acknowledged, sent and written sequence numbers, and its read and received ones.
type Progress = (U32, [U32; 3], [U32; 2]);

/// Returns the progress of all connections.
fn progress(files: &Files, staying: &[usize]) -> Result<KVVec<Progress>> {
    let mut all = KVVec::new();
    for file in leaving(files, staying) {
        if let Some(facts) = InetRef::of(file).and_then(|one| one.facts(0)) {
            let tcp = &facts.connection;
            let sent = [tcp.send_first, tcp.send_next, tcp.send_end];
            let received = [tcp.receive_first, tcp.receive_next];
            all.push((facts.socket.state, sent, received), GFP_KERNEL)?;
        }
    }
    Ok(all)
}

/// A socket, or a connection that has no file.
#[derive(Clone, Copy)]
enum End<'a> {
    /// The file's socket for index 0, otherwise a connection in its accept queue.
    Of(InetRef<'a>, u32),
    /// An orphaned connection, which the program has closed.
    Closed(&'a Hold, u32),
}

impl End<'_> {
    fn facts(self) -> Option<Facts> {
        match self {
            End::Of(socket, place) => socket.facts(place),
            End::Closed(hold, place) => hold.facts(place),
        }
    }

    fn bytes(self, is_received: bool, sequence: u32, bytes: &mut [u8]) -> Result<usize> {
        match self {
            End::Of(socket, place) => socket.bytes(place, is_received, sequence, bytes),
            End::Closed(hold, place) => Ok(hold.bytes(place, is_received, sequence, bytes)),
        }
    }
}

/// Writes the records of sockets.
struct SocketWriter<'a> {
    records: &'a mut Records,
    is_frozen: bool,
    /// Whether the queued data of the current socket is captured.
    reads_queues: bool,
    buffer: KVVec<u8>,
    /// The ID for the next connection that has no file.
    next: u32,
}

impl SocketWriter<'_> {
    /// Captures a socket, given its ID (0 if it has no file) and that of the listener in whose accept queue it is.
    fn socket(&mut self, end: End<'_>, facts: &Facts, (id, listener): (u32, u32)) -> Result {
        let id = match id {
            0 => {
                self.next = self.next.saturating_add(1);
                self.next.saturating_sub(1)
            }
            id => id,
        };
        let mut record = socket_of(facts, (id, listener), self.is_frozen);
        let left = shutdown_of(facts, &mut record);
        self.records.add(&record)?;
        if record.flags.get() & property::SPECIAL != 0 {
            // Without a cause, `shutdown_of` has set the flag.
            let cause = facts
                .cause
                .unwrap_or("a closed state that cannot be restored");
            self.records.add_with_tail(
                &SocketCause {
                    socket: record.socket,
                },
                cause.as_bytes(),
            )?;
        }
        if let Some(left) = left {
            self.records.add(&left)?;
            if left.has_queue(&record) {
                self.waiting(end, id, (RECEIVED, facts.connection.receive_first.get()))?;
            }
        }
        if let End::Of(socket, 0) = end {
            self.groups(socket, id)?;
            self.datagrams(socket, id)?;
        }
        if !is_tcp(facts) || !state::CONNECTED.contains(&facts.socket.state.get()) {
            return Ok(());
        }
        self.records.add(&TcpConnection {
            socket: U32::new(id),
            ..facts.connection
        })?;
        self.waiting(end, id, (RECEIVED, facts.connection.receive_first.get()))?;
        self.waiting(end, id, (SENT, facts.connection.send_first.get()))
    }

    /// Captures the multicast group memberships of a socket.
    fn groups(&mut self, socket: InetRef<'_>, id: u32) -> Result {
        for group in (0..u32::MAX).map_while(|index| socket.group(index)) {
            self.records.add(&Group {
                socket: U32::new(id),
                ..group
            })?;
        }
        Ok(())
    }

    /// Captures the queued datagrams of a socket.
    fn datagrams(&mut self, socket: InetRef<'_>, id: u32) -> Result {
        if !self.reads_queues {
            return Ok(());
        }
        socket.datagrams(&mut self.buffer, |datagram, payload| {
            let record = Datagram {
                socket: U32::new(id),
                ..datagram
            };
            self.records.add_with_tail(&record, payload)
        })
    }

    /// Captures one queue of a connection, starting at sequence number `first`.
    fn waiting(&mut self, end: End<'_>, id: u32, (queue, first): (u32, u32)) -> Result {
        let mut sequence = first;
        while self.reads_queues {
            let copied = end.bytes(queue == RECEIVED, sequence, &mut self.buffer)?;
            if copied == 0 {
                break;
            }
            let data = TcpData {
                socket: U32::new(id),
                queue: U32::new(queue),
            };
            let bytes = self.buffer.get(..copied).unwrap_or_default();
            self.records.add_with_tail(&data, bytes)?;
            sequence = sequence.wrapping_add(u32::try_from(copied).map_err(|_| EINVAL)?);
        }
        Ok(())
    }
}

/// Captures all sockets and their queued data.
fn describe(
    records: &mut Records,
    files: &Files,
    is_frozen: bool,
    holds: &[Hold],
    staying: &[usize],
) -> Result {
    let mut writer = SocketWriter {
        records,
        is_frozen,
        reads_queues: false,
        buffer: KVVec::new(),
        next: FIRST_WAITING,
    };
    let has_any = !holds.is_empty() || files.all().any(|(_, file)| InetRef::of(file).is_some());
    if is_frozen && has_any {
        writer.buffer.resize(MAX_DATAGRAM, 0u8, GFP_KERNEL)?;
    }
    for (id, file) in files.all() {
        let Some(socket) = InetRef::of(file) else {
            continue;
        };
        writer.reads_queues = is_frozen && !stays(file, staying);
        let mut end = End::Of(socket, 0);
        let mut names = (id, 0);
        let mut place = 0u32;
        while let Some(facts) = end.facts() {
            writer.socket(end, &facts, names)?;
            // A running process may have called `listen` since, but its accept queue would belong to no captured
            // listener.
            if place == 0 && facts.socket.state.get() != state::LISTEN {
                break;
            }
            place = place.saturating_add(1);
            end = End::Of(socket, place);
            names = (0, id);
        }
    }
    writer.reads_queues = is_frozen;
    for hold in holds {
        let mut place = 0u32;
        while let Some(facts) = hold.facts(place) {
            // It may have closed since it was found.
            if state::CONNECTED.contains(&facts.socket.state.get()) {
                writer.socket(End::Closed(hold, place), &facts, (0, 0))?;
            }
            place = place.saturating_add(1);
        }
    }
    Ok(())
}
