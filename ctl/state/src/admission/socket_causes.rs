// SPDX-License-Identifier: GPL-2.0
//! Narrows `socket-state` and `unix-state` down to the cause that the socket's record shows.

use pmig_core::obstacle::source;
use pmig_core::obstacle::Obstacle;
use pmig_proto::printable;
use pmig_wire::inet;
use pmig_wire::inet::InetSocket;
use pmig_wire::inet::SocketCause;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;
use pmig_wire::unix;
use pmig_wire::unix::UnixSocket;
use std::io;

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
                    false => pending(socket.error.get())
                        .filter(|_| !has(unix::property::RESET))
                        .or_else(|| stated(records, file)),
                }
            }
            Kind::InetSocket => {
                let (socket, _) = record.parse::<InetSocket>().ok()?;
                let (id, flags) = (socket.socket.get(), socket.flags.get());
                if file != id && file != socket.listener.get() {
                    return None;
                }
                let error =
                    pending(socket.error.get()).filter(|_| flags & inet::property::SHUT == 0);
                let is_special = flags & inet::property::SPECIAL != 0;
                let cause = error.or_else(|| is_special.then(|| stated(records, id))?)?;
                match socket.listener.get() == file {
                    true => Some(format!("a connection in its accept queue with {cause}")),
                    false => Some(cause),
                }
            }
            _ => None,
        })
}

/// Returns the module's own words.
fn stated(records: &[u8], socket: u32) -> Option<String> {
    let all = Reader::new(records).map_while(Result::ok);
    all.filter(|record| record.kind == Kind::SocketCause)
        .find_map(|record| {
            let (own, text) = record.parse::<SocketCause>().ok()?;
            (own.socket.get() == socket).then(|| printable(&String::from_utf8_lossy(text)))
        })
}

fn pending(errno: u32) -> Option<String> {
    (errno != 0).then(|| {
        format!(
            "a pending error: {}",
            io::Error::from_raw_os_error(errno as i32)
        )
    })
}
