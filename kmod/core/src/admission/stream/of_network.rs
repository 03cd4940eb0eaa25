// SPDX-License-Identifier: GPL-2.0
//! Admission of the records of sockets and TUN devices.

use crate::admission::inet::inet_socket;
use crate::admission::log::is_log;
use crate::admission::named;
use crate::admission::netlink::netlink_socket;
use crate::admission::packet::packet_socket;
use crate::admission::unix::moves_in_flight;
use crate::admission::unix::sender_is_migrated;
use crate::admission::unix::unix_socket;
use crate::admission::Context;
use crate::obstacle::source as found;
use crate::obstacle::Object;
use crate::obstacle::Obstacle;
use core::ptr;
use pmig_wire::inet::InetSocket;
use pmig_wire::netlink_socket::NetlinkSocket;
use pmig_wire::packet::PacketSocket;
use pmig_wire::record::DecodeError;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;
use pmig_wire::record::Record;
use pmig_wire::tun::Tun;
use pmig_wire::tun::TUN_EVERYWHERE;
use pmig_wire::tun::TUN_INSIDE;
use pmig_wire::tun::TUN_STAYS;
use pmig_wire::unix::UnixMessage;
use pmig_wire::unix::UnixSocket;

/// Reports the obstacles of sockets, their queues, and TUN devices.
pub(super) fn of_socket(
    item: &Record<'_>,
    records: &Reader<'_>,
    pid: u32,
    context: &Context<'_>,
    all: &mut impl FnMut(u32, &'static Obstacle, Object),
) -> Result<(), DecodeError> {
    match item.kind {
        Kind::UnixSocket => {
            let (socket, _) = item.parse::<UnixSocket>()?;
            unix_socket(socket, &mut |obstacle| {
                let id = socket.file.get();
                if !ptr::eq(obstacle, &found::UNIX_PEER_OUTSIDE) || !is_log(records, id) {
                    let (pid, object) = named(records, id);
                    all(pid, obstacle, object);
                }
            });
        }
        Kind::InetSocket => {
            let (socket, _) = item.parse::<InetSocket>()?;
            inet_socket(socket, &mut |obstacle| {
                let owner = match socket.listener.get() {
                    0 => socket.socket.get(),
                    listener => listener,
                };
                let (pid, object) = named(records, owner);
                all(pid, obstacle, object);
            });
        }
        Kind::NetlinkSocket => {
            let (socket, _) = item.parse::<NetlinkSocket>()?;
            netlink_socket(socket, &mut |obstacle| {
                let (pid, object) = named(records, socket.socket.get());
                all(pid, obstacle, object);
            });
        }
        Kind::Tun => {
            let (one, _) = item.parse::<Tun>()?;
            let (pid, object) = named(records, one.file.get());
            if one.flags.get() & TUN_EVERYWHERE != 0 {
                all(pid, &found::TUN_ROUTE, object);
            }
            if one.flags.get() & !(TUN_STAYS | TUN_EVERYWHERE | TUN_INSIDE) != 0 {
                all(pid, &found::TUN_DEVICE, object);
            }
        }
        Kind::PacketSocket => {
            let (socket, _) = item.parse::<PacketSocket>()?;
            packet_socket(socket, &mut |obstacle| {
                let (pid, object) = named(records, socket.socket.get());
                all(pid, obstacle, object);
            });
        }
        Kind::UnixMessage => {
            let (waiting, tail) = item.parse::<UnixMessage>()?;
            let id = waiting.file.get();
            if !sender_is_migrated(waiting, context) {
                let (pid, object) = named(records, id);
                all(pid, &found::UNIX_SENDER, object);
            }
            let count = waiting.rights.get() as usize;
            let rights = tail.chunks_exact(4).take(count);
            for right in rights.filter_map(|right| right.first_chunk::<4>()) {
                let file = u32::from_le_bytes(*right);
                if !moves_in_flight(records, file) {
                    all(pid, &found::UNIX_IN_FLIGHT, Object::File { file });
                }
            }
        }
        _ => {}
    }
    Ok(())
}
