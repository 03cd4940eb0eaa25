// SPDX-License-Identifier: GPL-2.0

//! Captures IPv4 and IPv6 sockets, their queued data and their accept queues.

use crate::kx::inet::Connection;
use crate::kx::inet::Facts;
use crate::kx::inet::Hold;
use crate::kx::inet::InetRef;
use crate::kx::inet::Moving;
use crate::kx::time;
use crate::resources::files::Files;
use crate::resources::records::Records;
use kernel::prelude::*;
use pmig_wire::inet::connect;
use pmig_wire::inet::option;
use pmig_wire::inet::property;
use pmig_wire::inet::state;
use pmig_wire::inet::Datagram;
use pmig_wire::inet::Group;
use pmig_wire::inet::InetShutdown;
use pmig_wire::inet::InetSocket;
use pmig_wire::inet::TcpConnection;
use pmig_wire::inet::TcpData;
use pmig_wire::inet::FIRST_WAITING;
use pmig_wire::inet::GOT_FIN;
use pmig_wire::inet::MAX_DATAGRAM;
use pmig_wire::inet::RECEIVED;
use pmig_wire::inet::SENT;
use pmig_wire::inet::TCP;
use zerocopy::little_endian::I64;
use zerocopy::little_endian::U32;
use zerocopy::FromZeros;

/// How often the capture is repeated until no connection changes during it.
const ATTEMPTS: usize = 20;
/// How long to wait for handshakes in progress, in milliseconds. A peer that has not answered by then no longer counts.
const HANDSHAKE: u32 = 1100;

fn bits(all: &[(bool, u32)]) -> u32 {
    let set = all.iter().filter(|(is_set, _)| *is_set);
    set.fold(0, |sum, (_, bit)| sum | bit)
}

fn socket_of(facts: &Facts, (id, listener): (u32, u32), is_frozen: bool) -> InetSocket {
    let flags = bits(&[
        (facts.special, property::SPECIAL),
        (facts.own_port, property::OWN_PORT),
        (facts.own_address, property::OWN_ADDRESS),
        (facts.stuck || (facts.begins && is_frozen), property::BEGINS),
        (facts.reuse, property::REUSE),
        (facts.own_send_buffer, property::SEND_BUFFER),
        (facts.own_receive_buffer, property::RECEIVE_BUFFER),
        (facts.connecting, property::CONNECTING),
        (facts.raw, property::RAW),
        (facts.filter, property::FILTER),
        (facts.multipath, property::MULTIPATH),
    ]);
    InetSocket {
        socket: U32::new(id),
        listener: U32::new(listener),
        family: U32::new(facts.family),
        protocol: U32::new(facts.protocol),
        state: U32::new(facts.state),
        flags: U32::new(flags),
        shutdown: U32::new(facts.shutdown),
        backlog: U32::new(facts.backlog),
        error: U32::new(facts.error),
        port: U32::new(facts.port),
        peer_port: U32::new(facts.peer_port),
        interface: U32::new(facts.interface),
        send_buffer: U32::new(facts.send_buffer),
        receive_buffer: U32::new(facts.receive_buffer),
        address: facts.address,
        peer: facts.peer,
    }
}

/// Returns the state of a closed or shut down socket, if it differs from a new one. Clears the fields of `socket` that
/// only its former connection needed.
fn shutdown_of(facts: &Facts, socket: &mut InetSocket) -> Option<InetShutdown> {
    let is_tcp = facts.protocol == TCP && !facts.raw;
    if facts.special || (is_tcp && facts.state != state::CLOSE) {
        return None;
    }
    let mut left = InetShutdown::new_zeroed();
    left.socket = socket.socket;
    let mut is_shut = facts.shutdown != 0 || facts.error != 0;
    if is_tcp {
        is_shut |= facts.socket_state != connect::UNCONNECTED;
        left.flags = U32::new(bits(&[(facts.done, GOT_FIN)]));
        left.connect = U32::new(facts.socket_state);
        left.soft_error = U32::new(facts.soft_error);
        left.port = U32::new(facts.last_port);
    }
    if !is_shut {
        // A failed blocking `connect` leaves its port visible.
        return (left.port.get() > facts.port).then_some(left);
    }
    if is_tcp && facts.peer_port != 0 {
        left.peer_port = core::mem::take(&mut socket.peer_port);
        left.peer = core::mem::take(&mut socket.peer);
        // As `inet_getname()`.
        left.address = match facts.address == [0; 16] {
            true => facts.source,
            false => facts.address,
        };
        if !facts.own_address {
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

fn connection_of(tcp: &Connection, id: u32) -> TcpConnection {
    let options = bits(&[
        (tcp.window_scaling, option::WINDOW_SCALE),
        (tcp.sack, option::SACK),
        (tcp.timestamps, option::TIMESTAMPS),
        (tcp.microseconds, option::MICROSECONDS),
        (tcp.ecn, option::ECN),
    ]);
    TcpConnection {
        socket: U32::new(id),
        options: U32::new(options),
        send_first: U32::new(tcp.send_first),
        send_next: U32::new(tcp.send_next),
        send_end: U32::new(tcp.send_end),
        receive_first: U32::new(tcp.receive_first),
        receive_next: U32::new(tcp.receive_next),
        window_update: U32::new(tcp.window_update),
        send_window: U32::new(tcp.send_window),
        send_window_most: U32::new(tcp.send_window_most),
        receive_window: U32::new(tcp.receive_window),
        receive_window_start: U32::new(tcp.receive_window_start),
        segment: U32::new(tcp.segment),
        send_scale: U32::new(tcp.send_scale),
        receive_scale: U32::new(tcp.receive_scale),
        timestamp: U32::new(tcp.timestamp),
        peer_timestamp: U32::new(tcp.peer_timestamp),
        round_trip: U32::new(tcp.round_trip),
        deviation: U32::new(tcp.deviation),
        variation: U32::new(tcp.variation),
    }
}

/// Waits for a limited time until no connection of the frozen processes is in its handshake.
fn await_handshakes(files: &Files) {
    let begins = |file| {
        InetRef::of(file)
            .and_then(|one| one.facts(0))
            .is_some_and(|facts| facts.begins)
    };
    for _ in 0..HANDSHAKE {
        if !files.all().any(|(_, file)| begins(file)) {
            break;
        }
        time::sleep(1);
    }
}

/// Captures all known sockets. For frozen processes it also captures queued data, makes `holds` drop all packets, and
/// returns the TCP sockets.
pub(crate) fn capture(
    records: &mut Records,
    files: &Files,
    is_frozen: bool,
    holds: &[Hold],
) -> Result<KVVec<Moving>> {
    let mut moving = KVVec::new();
    if is_frozen {
        await_handshakes(files);
        holds.iter().try_for_each(Hold::close)?;
    }
    for (_, file) in files.all().filter(|_| is_frozen) {
        if let Some(connection) = Moving::of(file) {
            moving.push(connection, GFP_KERNEL)?;
        }
    }
    // Data that the two ends of a connection sent before the freeze may still be in flight between them.
    for _ in 0..ATTEMPTS {
        let before = is_frozen.then(|| progress(files)).transpose()?;
        let mut found = Records::new();
        describe(&mut found, files, is_frozen, holds)?;
        let is_settled = match before {
            Some(before) => *progress(files)? == *before,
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
type Progress = (u32, [u32; 3], [u32; 2]);

/// Returns the progress of all connections.
fn progress(files: &Files) -> Result<KVVec<Progress>> {
    let mut all = KVVec::new();
    for (_, file) in files.all() {
        if let Some(Facts { state, tcp, .. }) = InetRef::of(file).and_then(|one| one.facts(0)) {
            let sent = [tcp.send_first, tcp.send_next, tcp.send_end];
            let received = [tcp.receive_first, tcp.receive_next];
            all.push((state, sent, received), GFP_KERNEL)?;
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
    /// Empty if queued data is not captured.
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
        if let Some(left) = left {
            self.records.add(&left)?;
            if left.has_queue(&record) {
                self.waiting(end, id, (RECEIVED, facts.tcp.receive_first))?;
            }
        }
        if let End::Of(socket, 0) = end {
            self.groups(socket, id)?;
            self.datagrams(socket, id)?;
        }
        let is_tcp = facts.protocol == TCP && !facts.raw;
        if !is_tcp || !state::CONNECTED.contains(&facts.state) {
            return Ok(());
        }
        self.records.add(&connection_of(&facts.tcp, id))?;
        self.waiting(end, id, (RECEIVED, facts.tcp.receive_first))?;
        self.waiting(end, id, (SENT, facts.tcp.send_first))
    }

    /// Captures the multicast group memberships of a socket.
    fn groups(&mut self, socket: InetRef<'_>, id: u32) -> Result {
        let mut place = 0u32;
        while let Some(one) = socket.group(place) {
            self.records.add(&Group {
                socket: U32::new(id),
                family: U32::new(one.family),
                interface: U32::new(one.interface),
                address: one.address,
            })?;
            place = place.saturating_add(1);
        }
        Ok(())
    }

    /// Captures the queued datagrams of a socket.
    fn datagrams(&mut self, socket: InetRef<'_>, id: u32) -> Result {
        let (mut place, mut next) = (0u32, 0);
        while !self.buffer.is_empty() {
            let Some(one) = socket.datagram(place, &mut next, &mut self.buffer) else {
                break;
            };
            let bytes = self.buffer.get(..one.length as usize).ok_or(EMSGSIZE)?;
            let record = Datagram {
                socket: U32::new(id),
                family: U32::new(one.family),
                port: U32::new(one.port),
                peer_port: U32::new(one.peer_port),
                traffic_class: U32::new(one.traffic_class),
                hops: U32::new(one.hops),
                time: I64::new(one.time),
                address: one.address,
                peer: one.peer,
            };
            self.records.add_with_tail(&record, bytes)?;
            place = place.saturating_add(u32::from(next == 0));
        }
        Ok(())
    }

    /// Captures one queue of a connection, starting at sequence number `first`.
    fn waiting(&mut self, end: End<'_>, id: u32, (queue, first): (u32, u32)) -> Result {
        let mut sequence = first;
        while !self.buffer.is_empty() {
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
fn describe(records: &mut Records, files: &Files, is_frozen: bool, holds: &[Hold]) -> Result {
    let mut writer = SocketWriter {
        records,
        is_frozen,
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
        let mut end = End::Of(socket, 0);
        let mut names = (id, 0);
        let mut place = 0u32;
        while let Some(facts) = end.facts() {
            writer.socket(end, &facts, names)?;
            // A running process may have called `listen` since, but its accept queue would belong to no captured
            // listener.
            if place == 0 && facts.state != state::LISTEN {
                break;
            }
            place = place.saturating_add(1);
            end = End::Of(socket, place);
            names = (0, id);
        }
    }
    for hold in holds {
        let mut place = 0u32;
        while let Some(facts) = hold.facts(place) {
            // It may have closed since it was found.
            if state::CONNECTED.contains(&facts.state) {
                writer.socket(End::Closed(hold, place), &facts, (0, 0))?;
            }
            place = place.saturating_add(1);
        }
    }
    Ok(())
}
