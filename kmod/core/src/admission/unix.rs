// SPDX-License-Identifier: GPL-2.0
//! Admission of unix sockets, their queued messages and files in flight.

use super::each_of;
use super::Context;
use crate::obstacle::source as found;
use crate::obstacle::Obstacle;
use pmig_wire::file::open;
use pmig_wire::file::File;
use pmig_wire::file::FileKind;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;
use pmig_wire::unix::message;
use pmig_wire::unix::property;
use pmig_wire::unix::UnixMessage;
use pmig_wire::unix::UnixSocket;
use pmig_wire::unix::DATAGRAM;
use pmig_wire::unix::PACKETS;
use pmig_wire::unix::STREAM;

/// Reports the obstacles in one `UnixSocket` record.
pub(super) fn unix_socket(socket: &UnixSocket, report: &mut impl FnMut(&'static Obstacle)) {
    let flags = socket.flags.get();
    for (bits, obstacle) in [
        (property::PEER_OUTSIDE, &found::UNIX_PEER_OUTSIDE),
        (
            property::PEER_PENDING | property::PENDING,
            &found::UNIX_PENDING,
        ),
        (property::ODD_PATH, &found::UNIX_PATH),
        (property::URGENT | property::SPECIAL, &found::UNIX_STATE),
        (!property::ALL, &found::UNKNOWN_FILE_FLAG),
    ] {
        if flags & bits != 0 {
            report(obstacle);
        }
    }
    let is_known = [STREAM, DATAGRAM, PACKETS].contains(&socket.kind.get());
    let loses_error = socket.error.get() != 0 && flags & property::RESET == 0;
    if loses_error || !is_known {
        report(&found::UNIX_STATE);
    }
}

fn is_member(pid: u32, context: &Context<'_>) -> bool {
    context.members.binary_search(&pid).is_ok()
}

/// Returns whether a queued message can be resent with its original sender.
pub(super) fn sender_is_migrated(waiting: &UnixMessage, context: &Context<'_>) -> bool {
    let flags = waiting.flags.get();
    let has_credentials = flags & message::CREDENTIALS != 0;
    let is_known = !has_credentials || is_member(waiting.pid.get(), context);
    is_known && flags & message::SENDER_OUTSIDE == 0
}

/// Returns whether an open file that exists only in flight can be migrated. The agent borrows a file descriptor to
/// describe it. Other kinds can only be restored through a file descriptor of a process.
pub fn moves_in_socket(file: &File) -> bool {
    use FileKind as Of;
    let is_independent = matches!(
        FileKind::from_wire(file.kind.get()),
        Some(
            Of::Regular
                | Of::Directory
                | Of::Path
                | Of::MemoryDevice
                | Of::Memfd
                | Of::Pipe
                | Of::Fifo
                | Of::Socket
                | Of::Eventfd
                | Of::Signalfd
                | Of::Timerfd
        )
    );
    is_independent && file.outside.get() == 0
}

/// Whether the open file `id`, which is in flight in a socket, can be moved.
pub(super) fn moves_in_flight(records: &Reader<'_>, id: u32) -> bool {
    let mut all = each_of::<File>(records, Kind::File);
    all.find(|(_, file)| file.id.get() == id)
        .is_some_and(|(_, file)| {
            file.flags.get() & open::NOT_A_DESCRIPTOR == 0 || moves_in_socket(file)
        })
}

/// Whether a file that an io_uring holds can be moved: it is open elsewhere too, or needs no descriptor to be described.
pub(super) fn moves_without_descriptor(records: &Reader<'_>, id: u32) -> bool {
    let mut all = each_of::<File>(records, Kind::File);
    let Some((_, file)) = all.find(|(_, file)| file.id.get() == id) else {
        return false;
    };
    let simple = [
        FileKind::Regular,
        FileKind::Directory,
        FileKind::MemoryDevice,
        FileKind::Socket,
    ];
    let kind = FileKind::from_wire(file.kind.get());
    let has_descriptor = file.flags.get() & open::NOT_A_DESCRIPTOR == 0;
    // Data written through it cannot be synced without a file descriptor.
    let is_own = file.outside.get() == 0
        && (kind != Some(FileKind::Regular) || file.flags.get() & open::WRITE == 0);
    has_descriptor || (is_own && kind.is_some_and(|kind| simple.contains(&kind)))
}
