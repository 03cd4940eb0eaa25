// SPDX-License-Identifier: GPL-2.0
//! Validation of TCP connection and UDP datagram records.

use crate::validate::Reason;
use pmig_wire::inet::option;
use pmig_wire::inet::property;
use pmig_wire::inet::state;
use pmig_wire::inet::Datagram;
use pmig_wire::inet::InetSocket;
use pmig_wire::inet::TcpConnection;
use pmig_wire::inet::IPV4;
use pmig_wire::inet::IPV6;
use pmig_wire::inet::TCP;
use pmig_wire::inet::UDP;

/// `TCP_MAX_WSCALE`
const MAX_SCALE: u32 = 14;
/// The largest window: 16 bits, scaled.
const MAX_WINDOW: u32 = 0xffff << MAX_SCALE;

/// Returns whether the peer's FIN has been received in this state.
pub const fn has_peer_ended(own: u32) -> bool {
    matches!(own, state::CLOSE_WAIT | state::LAST_ACK | state::CLOSING)
}

/// Returns whether our FIN is unacknowledged in this state.
pub const fn is_ending(own: u32) -> bool {
    matches!(own, state::FIN_WAIT1 | state::LAST_ACK | state::CLOSING)
}

/// Returns the bytes between two sequence numbers, excluding the FIN.
const fn bytes(first: u32, end: u32, has_end: bool) -> u32 {
    end.wrapping_sub(first).saturating_sub(has_end as u32)
}

/// Returns the number of unread bytes.
pub fn received(socket: &InetSocket, one: &TcpConnection) -> u32 {
    let has_end = has_peer_ended(socket.state.get());
    bytes(one.receive_first.get(), one.receive_next.get(), has_end)
}

/// Returns the number of unacknowledged bytes.
pub fn sent(socket: &InetSocket, one: &TcpConnection) -> u32 {
    let has_end = is_ending(socket.state.get());
    bytes(one.send_first.get(), one.send_end.get(), has_end)
}

/// Checks a datagram.
pub fn datagram(one: &Datagram) -> Result<(), Reason> {
    let ports = [one.port.get(), one.peer_port.get()];
    let bytes = [one.traffic_class.get(), one.hops.get()];
    let fits = [IPV4, IPV6].contains(&one.family.get())
        && ports.iter().all(|port| u16::try_from(*port).is_ok())
        && bytes.iter().all(|value| u8::try_from(*value).is_ok())
        && one.time.get() >= 0;
    match fits {
        true => Ok(()),
        false => Err(Reason::Datagram),
    }
}

fn is_of(socket: &InetSocket, protocol: u32) -> bool {
    socket.protocol.get() == protocol && socket.flags.get() & property::RAW == 0
}

/// Returns whether a socket can have received a datagram: only an IPv6 socket receives both families.
pub fn can_receive(socket: &InetSocket, one: &Datagram) -> bool {
    is_of(socket, UDP) && (one.family.get() == IPV4 || socket.family.get() == IPV6)
}

/// Whether a connection can be in the accept queue of `listener`. No program has had it, so none has shut it down.
pub fn can_wait(socket: &InetSocket, listener: &InetSocket) -> bool {
    let own = socket.state.get();
    let is_used = is_ending(own) || [state::FIN_WAIT2, state::LISTEN].contains(&own);
    is_of(listener, TCP)
        && listener.state.get() == state::LISTEN
        && is_of(socket, TCP)
        && socket.family == listener.family
        && !is_used
}

/// Checks a connection.
pub fn connection(socket: &InetSocket, one: &TcpConnection) -> Result<(), Reason> {
    let windows = [
        one.send_window.get(),
        one.send_window_most.get(),
        one.receive_window.get(),
    ];
    let buffers = [socket.send_buffer.get(), socket.receive_buffer.get()];
    let scales = [one.send_scale.get(), one.receive_scale.get()];
    let next = one.send_next.get().wrapping_sub(one.send_first.get());
    let end = one.send_end.get().wrapping_sub(one.send_first.get());
    let times = [
        one.round_trip.get(),
        one.deviation.get(),
        one.variation.get(),
    ];
    let fits = state::CONNECTED.contains(&socket.state.get())
        && socket.socket == one.socket
        && one.options.get() & !option::ALL == 0
        && windows.iter().all(|window| *window <= MAX_WINDOW)
        && scales.iter().all(|scale| *scale <= MAX_SCALE)
        && times.iter().all(|time| i32::try_from(*time).is_ok())
        && u16::try_from(one.segment.get()).is_ok()
        && buffers.iter().all(|size| i32::try_from(*size).is_ok())
        && next <= end;
    match fits {
        true => Ok(()),
        false => Err(Reason::Connection),
    }
}
