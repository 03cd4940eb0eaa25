// SPDX-License-Identifier: GPL-2.0
//! Admission of IPv4 and IPv6 sockets.

use crate::obstacle::source as found;
use crate::obstacle::Obstacle;
use pmig_wire::inet::property;
use pmig_wire::inet::InetSocket;

/// Reports the obstacles in one `InetSocket` record. Whether its peers can still reach it is decided for the whole
/// tree.
pub(super) fn inet_socket(socket: &InetSocket, report: &mut impl FnMut(&'static Obstacle)) {
    let flags = socket.flags.get();
    let loses_error = socket.error.get() != 0 && flags & property::SHUT == 0;
    if flags & property::SPECIAL != 0 || loses_error {
        report(&found::SOCKET_STATE);
    }
    if flags & !property::ALL != 0 {
        report(&found::UNKNOWN_FILE_FLAG);
    }
    if flags & property::BEGINS != 0 {
        report(&found::SOCKET_BEGINS);
    }
}
