// SPDX-License-Identifier: GPL-2.0
//! Resets the connections to name services.

use nix::errno::Errno;
use nix::sys::socket::getpeername;
use nix::sys::socket::UnixAddr;
use pmig_files::held;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::tree::Tree;
use pmig_wire::unix::property;
use std::cell::LazyCell;
use std::collections::HashSet;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;
use std::path::Path;

/// Not SSSD's `pam`: a conversation cannot be repeated.
const SOCKETS: [&str; 3] = [
    "/var/lib/sss/pipes/nss",
    "/var/run/nscd/socket",
    "/run/nscd/socket",
];
const ELSEWHERE: u32 = property::PEER_OUTSIDE | property::PEER_PENDING;
/// `SHUTDOWN_MASK`
const SHUT_DOWN: u32 = 3;

fn is_client(socket: OwnedFd) -> std::io::Result<bool> {
    let peer = match getpeername::<UnixAddr>(socket.as_raw_fd()) {
        // A datagram socket of a running process has been disconnected.
        Err(Errno::ENOTCONN) => return Ok(false),
        peer => peer?,
    };
    Ok(SOCKETS
        .iter()
        .any(|own| peer.path() == Some(Path::new(own))))
}

fn clients(tree: &Tree, mode: CaptureMode) -> std::io::Result<HashSet<u32>> {
    let (uses, mut found) = (LazyCell::new(|| tree.uses()), HashSet::new());
    let all = tree.unix_sockets.iter();
    for end in all.filter(|end| end.socket.flags.get() & ELSEWHERE != 0) {
        // One that is in flight, or that only an io_uring holds, is not the C library's.
        let Some((of, holder)) = tree.file(end.id()).zip(uses.descriptors(end.id()).first()) else {
            continue;
        };
        // In place, a server sees a client go that ends with the host. Only an accepted socket has a name that is not its own.
        if pmig_image::data::is_in_place(tree)
            && !end.name.is_empty()
            && !end.has(property::OWN_NAME)
        {
            found.insert(end.id());
            continue;
        }
        let asked = held::duplicate(of, holder.name(), mode).and_then(is_client);
        if held::unless_closed(asked, mode)? == Some(true) {
            found.insert(end.id());
        }
    }
    Ok(found)
}

/// Marks the connections to SSSD and nscd as reset by their peer. Call it before the ties are found, which these are not.
pub fn disconnect(tree: &mut Tree, mode: CaptureMode) -> Result<(), CaptureError> {
    let closed = clients(tree, mode).map_err(io("read the peer of a unix socket"))?;
    let all = tree.unix_sockets.iter_mut();
    for end in all.filter(|end| closed.contains(&end.id())) {
        end.socket.flags &= !(ELSEWHERE | property::PEER_CREDENTIALS);
        // SSSD's client repeats a request in flight only after `POLLERR` (`sss_cli_recv_rep()`).
        end.socket.flags |= property::PEER_CLOSED | property::RESET;
        end.socket.shutdown.set(SHUT_DOWN);
    }
    tree.unix_messages
        .retain(|queued| !closed.contains(&queued.message.file.get()));
    Ok(())
}
