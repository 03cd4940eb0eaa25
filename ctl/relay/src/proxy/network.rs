// SPDX-License-Identifier: GPL-2.0
//! The scratch network namespace, in which relayed IP sockets have the addresses that they had at home.
//!
//! Every address is local in it, and it has no device but `lo`. A socket stays in the namespace that made it, so the
//! process, which is in the host's, talks to its proxy as if to its old peer.

use crate::poll;
use nix::errno::Errno;
use nix::sched::setns;
use nix::sched::CloneFlags;
use nix::sys::socket;
use nix::sys::socket::sockopt;
use nix::sys::socket::SockaddrStorage;
use pmig_sys::net;
use pmig_sys::procfs::path::THREAD_SELF;
use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::net::TcpListener;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;
use std::time::Duration;

/// How long a handshake on `lo` may take, which a busy host defers to `ksoftirqd`.
const HANDSHAKE_LIMIT: Duration = Duration::from_secs(2);

/// A scratch network namespace, for a thread that is in another.
#[derive(Debug)]
pub struct ScratchNetwork {
    scratch: OwnedFd,
    own: File,
}

impl ScratchNetwork {
    /// Takes the file of the namespace.
    pub fn of(scratch: OwnedFd) -> io::Result<Self> {
        let own = pmig_sys::setns::file(THREAD_SELF, CloneFlags::CLONE_NEWNET)?;
        Ok(Self { scratch, own })
    }

    fn socket(&self, address: SocketAddr) -> io::Result<OwnedFd> {
        setns(&self.scratch, CloneFlags::CLONE_NEWNET)?;
        let new = bound(libc::SOCK_STREAM | libc::SOCK_NONBLOCK, address);
        setns(&self.own, CloneFlags::CLONE_NEWNET)?;
        new
    }

    /// Returns both ends of a new TCP connection, the client's first.
    pub fn pair(&self, from: SocketAddr, to: SocketAddr) -> io::Result<(OwnedFd, OwnedFd)> {
        let listener = self.socket(to)?;
        socket::listen(&listener, socket::Backlog::new(1)?)?;
        let client = self.connect(from, to)?;
        poll::wait(&[listener.as_fd()], HANDSHAKE_LIMIT)?;
        Ok((client, TcpListener::from(listener).accept()?.0.into()))
    }

    /// Begins a TCP connection from the address `from`.
    pub(super) fn connect(&self, from: SocketAddr, to: SocketAddr) -> io::Result<OwnedFd> {
        let client = self.socket(from)?;
        socket::setsockopt(&client, sockopt::TcpNoDelay, &true)?;
        match socket::connect(client.as_raw_fd(), &SockaddrStorage::from(to)) {
            Err(Errno::EINPROGRESS) => {}
            result => result?,
        }
        // On `lo` the answer has usually arrived by now.
        match socket::getsockopt(&client, sockopt::SocketError)? {
            0 => Ok(client),
            errno => Err(io::Error::from_raw_os_error(errno)),
        }
    }
}

/// Creates a socket of type `kind` that is bound to `address`. The calling thread must be in a scratch namespace.
pub fn bound(kind: i32, address: SocketAddr) -> io::Result<OwnedFd> {
    let family = match address {
        SocketAddr::V4(_) => libc::AF_INET,
        SocketAddr::V6(_) => libc::AF_INET6,
    };
    let new = net::socket(family, kind, 0)?;
    // Connections that a listener has accepted share its port.
    socket::setsockopt(&new, sockopt::ReuseAddr, &true)?;
    socket::setsockopt(&new, sockopt::ReusePort, &true)?;
    // A local route is not enough to bind an IPv6 address.
    net::set_option(
        new.as_fd(),
        (libc::SOL_IP, libc::IP_FREEBIND),
        &1i32.to_ne_bytes(),
    )?;
    socket::bind(new.as_raw_fd(), &SockaddrStorage::from(address))?;
    Ok(new)
}
