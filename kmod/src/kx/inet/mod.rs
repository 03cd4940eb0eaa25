// SPDX-License-Identifier: GPL-2.0

//! IPv4 and IPv6 sockets: their state and queues, and hiding a migration from their peers.
//!
//! Lock order, outermost first: the socket of a file, a connection in its accept queue, then any of the spinlocks.

mod accept;
mod facts;
mod filter;
mod hold;
mod icmp;
mod migrating;
mod multicast;
mod repair;
mod shutdown;
mod sock;
mod tcp;
mod udp;

use self::sock::Inet;
use self::tcp::Tcp;
use self::udp::Udp;
use super::file::FileRef;
use super::net::device::Net;
use super::net::sock::Sock;
use super::net::sock::SockGuard;
use crate::kx::compat::ARef;
use crate::kx::prelude::*;
use core::ptr;
use pmig_wire::inet::Datagram;
use pmig_wire::inet::Group;
use pmig_wire::inet::InetSocket;
use pmig_wire::inet::TcpConnection;

pub(crate) use self::accept::Origin;
pub(crate) use self::facts::Facts;
pub(crate) use self::filter::HooksGuard;
pub(crate) use self::hold::Hold;
pub(crate) use self::migrating::MigratingSocket;
pub(crate) use self::shutdown::InetGuard;

/// An open TCP, UDP, ping or raw socket, or an MPTCP listener.
///
/// Where a method takes `place`, 0 is the socket itself, and higher numbers are the connections in its accept queue.
#[derive(Clone, Copy)]
pub(crate) struct InetRef<'a>(&'a FileRef);

/// The locks for one `place` of an [`InetRef`].
struct Locked {
    /// Unlocked first: `inet_csk_listen_stop()` assumes that nobody has locked a connection in the accept queue.
    queued: Option<SockGuard>,
    own: SockGuard,
}

impl Locked {
    fn sock(&self) -> &SockGuard {
        self.queued.as_ref().unwrap_or(&self.own)
    }

    fn tcp(&self) -> Option<Tcp<'_>> {
        Tcp::of(self.sock())
    }
}

impl<'a> InetRef<'a> {
    /// Returns `None` unless `file` is such a socket.
    pub(crate) fn of(file: &'a FileRef) -> Option<Self> {
        let sk = Self(file).sock()?;
        sock::is_supported(&sk).then_some(Self(file))
    }

    /// The socket that stands for the file: its own, or the TCP subflow of an MPTCP listener.
    fn sock(self) -> Option<ARef<Sock>> {
        let own = Sock::of_file(self.0)?;
        Some(sock::listening_subflow(own).unwrap_or_else(|| own.into()))
    }

    fn is_tcp(self) -> bool {
        self.sock().is_some_and(|sk| sk.is_tcp())
    }

    /// Returns `None` if there is no such `place`, or if a process keeps the socket busy.
    fn lock(self, place: u32) -> Option<Locked> {
        let sk = self.sock()?;
        if place != 0 && !sk.is_listening() {
            return None;
        }
        let own = sk.lock_timeout()?;
        // An MPTCP socket may have stopped listening meanwhile. It is no `tcp_sock` itself, and its first subflow may be
        // part of a connection by now.
        let is_current = match ptr::eq(&*own, Sock::of_file(self.0)?) {
            true => sock::is_supported(&own),
            false => own.is_tcp() && own.is_listening(),
        };
        if !is_current {
            return None;
        }
        let queued = match place.checked_sub(1) {
            Some(index) => Some(Tcp::of(&own)?.queued(index)?.lock_nested(&own)),
            None => None,
        };
        Some(Locked { queued, own })
    }

    /// Calls `each` with a TCP socket and with the connections in its accept queue.
    fn for_each_tcp(self, mut each: impl FnMut(Tcp<'_>)) {
        for locked in (0..u32::MAX).map_while(|place| self.lock(place)) {
            let Some(tcp) = locked.tcp() else { break };
            each(tcp);
        }
    }

    /// Returns the state at `place`, if any. A socket that a process keeps busy is reported as `SPECIAL`.
    pub(crate) fn facts(self, place: u32) -> Option<Facts> {
        match self.lock(place) {
            Some(locked) => Facts::of(locked.sock()),
            None if place == 0 => self.sock().map(|sk| Facts::of_busy(&sk)),
            None => None,
        }
    }

    /// Copies queued data of a TCP connection, starting at `sequence`. Returns the byte count, 0 at the end. Fails with
    /// `EBUSY` if a process keeps the socket busy.
    pub(crate) fn bytes(
        self,
        place: u32,
        is_received: bool,
        sequence: u32,
        bytes: &mut [u8],
    ) -> Result<usize> {
        let locked = self.lock(place).ok_or(EBUSY)?;
        Ok(locked
            .tcp()
            .ok_or(EBUSY)?
            .bytes(is_received, sequence, bytes))
    }

    /// Calls `each` with the queued datagrams of a UDP socket, oldest first. Their `socket` is 0. Fails with `EMSGSIZE`
    /// if one does not fit into `buffer`.
    pub(crate) fn datagrams(
        self,
        buffer: &mut [u8],
        each: impl FnMut(Datagram, &[u8]) -> Result,
    ) -> Result {
        match Sock::of_file(self.0).and_then(Udp::of) {
            Some(udp) => udp.datagrams(buffer, each),
            None => Ok(()),
        }
    }

    /// Returns the multicast group membership at `index`, if any. Its `socket` is 0.
    pub(crate) fn group(self, index: u32) -> Option<Group> {
        if self.is_tcp() {
            return None;
        }
        multicast::group(Inet::of(Sock::of_file(self.0)?)?, index)
    }

    /// Puts a datagram back into the receive queue of a socket that nobody reads yet.
    pub(crate) fn deliver(self, datagram: &Datagram, payload: &[u8]) -> Result {
        let udp = Sock::of_file(self.0).and_then(Udp::of);
        udp.ok_or(EINVAL)?.deliver(datagram, payload)
    }

    /// Restores the state of a connection that was created in `TCP_REPAIR` mode.
    pub(crate) fn restore(self, socket: &InetSocket, connection: &TcpConnection) -> Result {
        let sk = Sock::of_file(self.0).filter(|sk| sk.is_tcp());
        let guard = sk.ok_or(EINVAL)?.lock();
        Tcp::of(&guard).ok_or(EINVAL)?.restore(socket, connection)
    }

    /// Moves the connection into the accept queue of `listener`. The file, which nobody else may use, gets an
    /// unconnected socket instead.
    pub(crate) fn queue(self, listener: InetRef<'_>, origin: Origin) -> Result {
        if !self.is_tcp() || !listener.is_tcp() || self.0.key() == listener.0.key() {
            return Err(EINVAL);
        }
        accept::enqueue(self.0, origin, || listener.lock(0).map(|locked| locked.own))
    }
}

/// Announces the addresses of an interface in the caller's network namespace to its neighbours.
pub(crate) fn announce(interface: u32) {
    Net::current().notify_peers(interface as i32);
}
