// SPDX-License-Identifier: GPL-2.0
//! Admission of packet sockets.

use crate::obstacle::source as found;
use crate::obstacle::Obstacle;
use pmig_wire::packet::PacketSocket;
use pmig_wire::packet::ODD;
use pmig_wire::packet::SHARES;

/// Reports the obstacles in one `PacketSocket` record.
pub(super) fn packet_socket(socket: &PacketSocket, report: &mut impl FnMut(&'static Obstacle)) {
    report(&found::PACKET_LEAVES);
    if socket.flags.get() & ODD != 0 {
        report(&found::PACKET_KIND);
    }
    if socket.flags.get() & !(ODD | SHARES) != 0 {
        report(&found::UNKNOWN_FILE_FLAG);
    }
}
