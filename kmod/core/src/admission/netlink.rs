// SPDX-License-Identifier: GPL-2.0
//! Admission of netlink sockets.

use crate::obstacle::source as found;
use crate::obstacle::Obstacle;
use pmig_wire::netlink_socket::NetlinkSocket;
use pmig_wire::netlink_socket::UNREAD;

/// Reports the obstacles in one `NetlinkSocket` record.
pub(super) fn netlink_socket(socket: &NetlinkSocket, report: &mut impl FnMut(&'static Obstacle)) {
    if socket.flags.get() & UNREAD != 0 {
        report(&found::NETLINK_UNREAD);
    }
    if socket.flags.get() & !UNREAD != 0 {
        report(&found::UNKNOWN_FILE_FLAG);
    }
}
