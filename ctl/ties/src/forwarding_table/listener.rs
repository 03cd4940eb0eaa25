// SPDX-License-Identifier: GPL-2.0
//! Accepts the clients of a workload that has left.

use nix::fcntl::fcntl;
use nix::fcntl::FcntlArg;
use nix::fcntl::OFlag;
use nix::sys::socket;
use nix::sys::socket::sockopt;
use nix::sys::socket::SockaddrStorage;
use pmig_host::symlinks::Parent;
use pmig_relay::channel;
use pmig_relay::spec::Endpoint;
use pmig_resources::ties::forwarding::capture::MigratedQueue;
use pmig_resources::ties::forwarding::flows;
use pmig_resources::ties::forwarding::flows::Datagram;
use pmig_resources::ties::forwarding::port::Port;
use pmig_sys::net;
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::net::TcpListener;
use std::net::UdpSocket;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixListener;
use std::time::Instant;

const REPAIR: (i32, i32) = (libc::SOL_TCP, libc::TCP_REPAIR);

/// A client that the new host has yet to take.
#[derive(Debug)]
pub(crate) struct Waiting {
    pub(crate) port: Port,
    pub(crate) incoming: Incoming,
    pub(crate) since: Instant,
}

/// What a listener gets from a client.
#[derive(Debug)]
pub(crate) enum Incoming {
    Connection(Endpoint, OwnedFd),
    Datagram(Datagram),
}

impl Waiting {
    /// Gives it up. Returns a clause that says so.
    pub(crate) fn reject(self) -> String {
        match &self.incoming {
            Incoming::Connection(_, socket) => {
                channel::reset(socket);
                format!("a client of {} was reset", self.port)
            }
            Incoming::Datagram(_) => format!("a datagram for {} was dropped", self.port),
        }
    }
}

/// A listener of the workload, or a new one in its place.
#[derive(Debug)]
pub(crate) struct Listener {
    pub(crate) port: Port,
    pub(crate) socket: OwnedFd,
    /// Its socket file, if this host goes on listening there.
    pub(crate) inode: Option<(u64, u64)>,
    pub(crate) migrated: MigratedQueue,
    /// Whether the returning workload has it, and with it its queue.
    pub(crate) is_adopted: bool,
}

impl Listener {
    pub(crate) fn bind(port: &Port) -> io::Result<Self> {
        Ok(Self {
            socket: port.listen()?,
            inode: port.inode()?,
            port: port.clone(),
            migrated: MigratedQueue::default(),
            is_adopted: false,
        })
    }

    /// Returns whether its socket file has been removed or replaced.
    pub(crate) fn has_lost_file(&self) -> bool {
        // `RemoveOnStop=` removes it before the listener is taken over.
        matches!(self.port, Port::Unix { .. })
            && self
                .port
                .inode()
                .is_ok_and(|now| now.is_none() || now != self.inode)
    }

    /// Returns the next client, if there is one.
    pub(crate) fn accept(&mut self) -> io::Result<Option<Waiting>> {
        fcntl(&self.socket, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        loop {
            let accepted = match self.port {
                Port::Unix { kind, .. } => self.accept_unix(kind),
                Port::Udp { address } => self.receive(address).map(Some),
                _ => self.accept_tcp(),
            };
            match accepted {
                Ok(Some(incoming)) => {
                    return Ok(Some(Waiting {
                        port: self.port.clone(),
                        incoming,
                        since: Instant::now(),
                    }))
                }
                Ok(None) => {}
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.migrated = MigratedQueue::default();
                    return Ok(None);
                }
                Err(error) => return Err(error),
            }
        }
    }

    fn receive(&self, local: SocketAddr) -> io::Result<Incoming> {
        let (payload, client) = flows::receive(&UdpSocket::from(self.socket.try_clone()?))?;
        Ok(Incoming::Datagram(Datagram {
            addresses: [local, client],
            payload,
        }))
    }

    fn accept_tcp(&mut self) -> io::Result<Option<Incoming>> {
        let (socket, peer) = TcpListener::from(self.socket.try_clone()?).accept()?;
        // An image has no scope IDs.
        let addresses =
            [socket.local_addr()?, peer].map(|address| (address.ip(), address.port()).into());
        if self.migrated.tcp.contains(&addresses) {
            // So its peer does not notice the close.
            return net::set_option(socket.as_fd(), REPAIR, &1i32.to_ne_bytes()).map(|()| None);
        }
        resume(socket.as_fd())?;
        Ok(Some(Incoming::Connection(
            Endpoint::Tcp(addresses),
            socket.into(),
        )))
    }

    fn accept_unix(&mut self, kind: i32) -> io::Result<Option<Incoming>> {
        let (socket, _) = UnixListener::from(self.socket.try_clone()?).accept()?;
        if self.migrated.unix != 0 {
            self.migrated.unix -= 1;
            return Ok(None);
        }
        let peer = socket::getsockopt(&socket, sockopt::PeerCredentials)?;
        let endpoint = Endpoint::Unix {
            kind,
            names: Default::default(),
            peer_ids: [peer.uid(), peer.gid()],
        };
        Ok(Some(Incoming::Connection(endpoint, socket.into())))
    }

    /// Moves its queue to `waiting`, and removes its socket file.
    pub(crate) fn close(mut self, waiting: &mut VecDeque<Waiting>) -> io::Result<()> {
        if self.is_adopted {
            return Ok(());
        }
        if let Port::Unix { path, .. } = &self.port {
            if self.inode.is_some() && self.port.inode()? == self.inode {
                // The workload's user may replace a directory with a symlink.
                let name = path.as_os_str().as_bytes();
                let parent = Parent::of(name)?;
                std::fs::remove_file(parent.reach(name))?;
            }
            // Later clients are refused, and the queue stays.
            socket::shutdown(self.socket.as_raw_fd(), socket::Shutdown::Read)?;
        }
        if let Port::Udp { address } = self.port {
            // Shuts out later datagrams. It fails for an address that this host lacks, which gets none.
            let _ = socket::connect(self.socket.as_raw_fd(), &SockaddrStorage::from(address));
        }
        while let Some(client) = self.accept()? {
            waiting.push_back(client);
        }
        Ok(())
    }
}

/// Prepares a TCP connection for a forwarder. The module has put it into repair mode if it was in a migrating accept queue.
pub(crate) fn resume(socket: BorrowedFd<'_>) -> io::Result<()> {
    if net::number_option(socket, REPAIR)? != 0 {
        net::set_option(socket, REPAIR, &0i32.to_ne_bytes())?;
    }
    // It must not keep the port from being bound again.
    socket::setsockopt(&socket, sockopt::ReuseAddr, &true)?;
    // The workload's new socket delays what is to be delayed, and the forwarder must not wait in `close`.
    socket::setsockopt(
        &socket,
        sockopt::Linger,
        &libc::linger {
            l_onoff: 0,
            l_linger: 0,
        },
    )?;
    net::set_option(
        socket,
        (libc::SOL_SOCKET, libc::SO_RCVLOWAT),
        &1i32.to_ne_bytes(),
    )?;
    net::set_option(socket, (libc::SOL_TCP, libc::TCP_CORK), &0i32.to_ne_bytes())?;
    Ok(socket::setsockopt(&socket, sockopt::TcpNoDelay, &true)?)
}
