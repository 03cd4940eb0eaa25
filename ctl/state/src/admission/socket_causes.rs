// SPDX-License-Identifier: GPL-2.0
//! Narrows `socket-state` and `unix-state` down to the cause that the socket's record shows.

use pmig_core::obstacle::source;
use pmig_core::obstacle::Obstacle;
use pmig_wire::inet;
use pmig_wire::inet::InetSocket;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;
use pmig_wire::unix;
use pmig_wire::unix::UnixSocket;
use std::io;

// The module has one flag, `SPECIAL`, for all of these. Only the protocol narrows them down.
const TCP_SPECIAL: &str = "kTLS or another ULP, MD5 or AO keys, urgent data, Fast Open, AccECN, \
    repair mode, IP options, eBPF, or queued errors";
const DATAGRAM_SPECIAL: &str = "corked or oversized data, a multicast source filter, a tunnel, \
    multicast routing, IP options, eBPF, or queued errors";

/// Returns what the socket with the open file ID `file` has, as far as its record tells.
pub(super) fn find(records: &[u8], obstacle: &Obstacle, file: u32) -> Option<String> {
    if ![&source::UNIX_STATE, &source::SOCKET_STATE].contains(&obstacle) {
        return None;
    }
    Reader::new(records)
        .map_while(Result::ok)
        .find_map(|record| match record.kind {
            Kind::UnixSocket => {
                let (socket, _) = record
                    .parse::<UnixSocket>()
                    .ok()
                    .filter(|(socket, _)| socket.file.get() == file)?;
                let has = |flag: u32| socket.flags.get() & flag != 0;
                match has(unix::property::URGENT) {
                    true => Some("unread out-of-band data".to_owned()),
                    false => pending(socket.error.get()).filter(|_| !has(unix::property::RESET)),
                }
            }
            Kind::InetSocket => {
                let (socket, _) = record.parse::<InetSocket>().ok()?;
                let cause = inet_cause(socket)?;
                match socket.listener.get() == file {
                    true => Some(format!("a connection in its accept queue with {cause}")),
                    false => (socket.socket.get() == file).then_some(cause),
                }
            }
            _ => None,
        })
}

fn inet_cause(socket: &InetSocket) -> Option<String> {
    let has = |flag: u32| socket.flags.get() & flag != 0;
    let is_tcp =
        [inet::TCP, inet::MPTCP].contains(&socket.protocol.get()) && !has(inet::property::RAW);
    let special = match socket.state.get() {
        // The module could not lock it, and so has read no state.
        0 => "a lock that a process keeps holding",
        inet::state::CLOSE if socket.listener.get() != 0 => "a reset",
        _ if is_tcp => TCP_SPECIAL,
        _ => DATAGRAM_SPECIAL,
    };
    let error = pending(socket.error.get()).filter(|_| !has(inet::property::SHUT));
    error.or_else(|| has(inet::property::SPECIAL).then(|| special.to_owned()))
}

fn pending(errno: u32) -> Option<String> {
    (errno != 0).then(|| {
        format!(
            "a pending error: {}",
            io::Error::from_raw_os_error(errno as i32)
        )
    })
}
