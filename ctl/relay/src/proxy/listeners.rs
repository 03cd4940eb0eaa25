// SPDX-License-Identifier: GPL-2.0
//! Forwards TCP connections accepted on the home node to a listening socket that has migrated with its process.
//!
//! A listener on a wildcard or loopback address is restored in the host's network namespace, so that clients here reach
//! it. The proxy makes a connection with the client's addresses in the scratch namespace, and the module puts one end
//! into that listener's accept queue. The proxy does not keep the listener open, since the process may close it.

use crate::proxy::network::ScratchNetwork;
use nix::sys::socket::getsockname;
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::AcceptConn;
use nix::sys::socket::SockaddrStorage;
use pmig_sys::kernel::netlink::Netlink;
use pmig_sys::kernel::Device;
use pmig_sys::net;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_sys::procfs::tasks;
use std::collections::HashMap;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;

/// The options that a connection inherits from its listener, and that change what its system calls do.
const INHERITED: [(i32, i32); 6] = [
    (libc::SOL_SOCKET, libc::SO_RCVTIMEO),
    (libc::SOL_SOCKET, libc::SO_SNDTIMEO),
    (libc::SOL_SOCKET, libc::SO_RCVLOWAT),
    (libc::SOL_SOCKET, libc::SO_KEEPALIVE),
    (libc::SOL_SOCKET, libc::SO_LINGER),
    (libc::SOL_TCP, libc::TCP_NODELAY),
];

/// Where the processes last had the listener of each address: a PID and an fd.
#[derive(Debug, Default)]
pub(super) struct MovedListeners(HashMap<SocketAddr, (u32, u32)>);

impl MovedListeners {
    /// Connects `client` to the listener that is bound to `address`, as if it had called `local`. Returns the client's end,
    /// or `ConnectionRefused` if no process has such a listener.
    pub(super) fn connect(
        &mut self,
        network: &ScratchNetwork,
        address: SocketAddr,
        [local, client]: [SocketAddr; 2],
    ) -> io::Result<OwnedFd> {
        let open = |name| Some((name, open_listener(name, address)?));
        let found = self.0.get(&address).copied().and_then(open);
        let found = match found {
            None => sockets_of_descendants()?.find_map(open),
            found => found,
        };
        let (name, listener) = found.ok_or(io::ErrorKind::ConnectionRefused)?;
        self.0.insert(address, name);
        let (own, accepted) = network.pair(client, local)?;
        enqueue(accepted.as_fd(), listener.as_fd()).map(|()| own)
    }
}

/// Moves a new connection into the accept queue of `listener`.
pub fn enqueue(accepted: BorrowedFd<'_>, listener: BorrowedFd<'_>) -> io::Result<()> {
    for option in INHERITED {
        net::set_option(accepted, option, &net::option(listener, option, 16)?)?;
    }
    let mut kernel = Netlink.open().map_err(io::Error::other)?;
    kernel.enqueue(accepted, listener).map_err(io::Error::other)
}

fn open_listener(name: (u32, u32), address: SocketAddr) -> Option<OwnedFd> {
    let socket = process::copy_descriptor(name).ok()?;
    let bound = getsockname::<SockaddrStorage>(socket.as_raw_fd()).ok()?;
    let listens = getsockopt(&socket, AcceptConn).ok()?;
    (listens && bound == SockaddrStorage::from(address)).then_some(socket)
}

/// Returns the PID and fd of each socket that a descendant of this process has.
fn sockets_of_descendants() -> io::Result<impl Iterator<Item = (u32, u32)>> {
    let mut all = vec![std::process::id()];
    let mut next = 0;
    while let Some(pid) = all.get(next).copied() {
        for tid in tasks::threads_unless_gone(pid)? {
            all.extend(tasks::children(pid, tid)?);
        }
        next += 1;
    }
    Ok(all.into_iter().skip(1).flat_map(sockets_of))
}

/// Returns the PID and fd of each socket of a process.
pub fn sockets_of(pid: u32) -> impl Iterator<Item = (u32, u32)> {
    let entries = fs::read_dir(procfs::path::fds(pid)).into_iter().flatten();
    entries.flatten().filter_map(move |entry| {
        procfs::socket_inode(fs::read_link(entry.path()).ok()?)?;
        Some((pid, entry.file_name().to_str()?.parse().ok()?))
    })
}
