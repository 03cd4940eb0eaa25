// SPDX-License-Identifier: GPL-2.0
//! Takes a task's UDP datagrams for a loopback address to the home node, unless the receiver is one of the processes.
//!
//! Each pair of a socket and a port at home gets a relayed socket on this host. The task's socket is connected to that one,
//! or its datagrams are sent there in its name. So the answers come from another port than was asked for.

use crate::client::intercept::job;
use crate::client::intercept::job::Holder;
use crate::client::intercept::known::EarlySender;
use crate::client::intercept::known::Route;
use crate::client::intercept::known::Via;
use crate::client::intercept::landlock::Access;
use crate::client::intercept::Interceptor;
use crate::protocol::Address;
use crate::protocol::Outcome;
use crate::protocol::SocketRequest;
use crate::sockets;
use nix::errno::Errno;
use nix::sys::socket;
use nix::sys::socket::MsgFlags;
use nix::sys::socket::SockaddrStorage;
use pmig_sys::file;
use pmig_sys::net;
use pmig_sys::seccomp::Notification;
use pmig_sys::seccomp::Verdict;
use pmig_sys::sync::lock;
use std::io;
use std::net::IpAddr;
use std::net::Ipv4Addr;
use std::net::Ipv6Addr;
use std::net::SocketAddr;
use std::net::UdpSocket;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;

/// The default start of `net.ipv4.ip_local_port_range`.
const FIRST_EPHEMERAL: u16 = 32768;
/// The size of `struct mmsghdr`, which begins with a `struct msghdr`, and the offset of its `msg_len`.
const HEADER: u64 = 64;
const LENGTH_AT: u64 = 56;
/// `UIO_MAXIOV`, which bounds messages and their parts.
const MAX_PARTS: u64 = 1024;

/// A datagram in a task's memory.
struct Message {
    to: Option<Address>,
    /// The address and the number of its `struct iovec`s, or `None` for `sendto`.
    vector: Option<(u64, u64)>,
    has_control: bool,
}

fn read_words(tid: u32, address: u64, count: u64) -> io::Result<Vec<u64>> {
    let bytes = job::read_memory(tid, address, 8 * count)?;
    Ok(Vec::from_iter(
        bytes.as_chunks().0.iter().copied().map(u64::from_ne_bytes),
    ))
}

/// Returns the messages of a `sendto`, `sendmsg` or `sendmmsg`.
fn messages(call: &Notification) -> io::Result<Vec<Message>> {
    let to = |address, length| job::read_address(call.tid, address, length);
    let [_, first, count, _, name, name_length] = call.arguments;
    let count = match call.call {
        libc::SYS_sendto => {
            return Ok(vec![Message {
                to: to(name, name_length)?,
                vector: None,
                has_control: false,
            }])
        }
        libc::SYS_sendmsg => 1,
        _ => u64::from(count as u32).min(MAX_PARTS),
    };
    let message = |index| {
        let header = read_words(call.tid, first.wrapping_add(index * HEADER), 6)?;
        Ok(Message {
            to: to(header[0], header[1])?,
            vector: Some((header[2], header[3])),
            has_control: header[5] != 0,
        })
    };
    (0..count).map(message).collect()
}

/// Returns whether a call sends messages, and names no address of the home node.
pub(super) fn is_local_send(call: &Notification) -> bool {
    let is_local = |message: &Message| match message.to {
        Some(Address::Tcp(to)) => sockets::at_home(to).is_none(),
        Some(Address::Abstract(_)) => false,
        Some(Address::File(_)) | None => true,
    };
    [libc::SYS_sendto, libc::SYS_sendmsg, libc::SYS_sendmmsg].contains(&call.call)
        && messages(call).is_ok_and(|all| all.iter().all(is_local))
}

impl Message {
    fn inet_address(&self) -> Option<SocketAddr> {
        match self.to {
            Some(Address::Tcp(to)) => Some(to),
            _ => None,
        }
    }

    fn payload(&self, call: &Notification) -> io::Result<Vec<u8>> {
        let parts = match self.vector {
            _ if self.has_control => return Err(Errno::EINVAL.into()),
            Some((_, count)) if count > MAX_PARTS => return Err(Errno::EMSGSIZE.into()),
            Some((address, count)) => read_words(call.tid, address, 2 * count)?,
            None => call.arguments[1..3].to_vec(),
        };
        let mut payload = Vec::new();
        for [address, length] in parts.as_chunks().0 {
            if length.saturating_add(payload.len() as u64) > u16::MAX.into() {
                return Err(Errno::EMSGSIZE.into());
            }
            payload.extend(job::read_memory(call.tid, *address, *length)?);
        }
        Ok(payload)
    }
}

/// Returns a socket at the address of `target` that exchanges datagrams only with `sender`.
fn relay_socket(sender: &UdpSocket, target: SocketAddr) -> io::Result<UdpSocket> {
    // The kernel would bind it at its first datagram.
    if sender.local_addr()?.port() == 0 {
        net::bind(sender.as_fd(), &net::name(sender.as_fd(), false)?)?;
    }
    let bound = sender.local_addr()?;
    let source: IpAddr = match bound.ip().to_canonical() {
        ip if !ip.is_unspecified() => ip,
        _ if target.is_ipv4() => Ipv4Addr::LOCALHOST.into(),
        _ => Ipv6Addr::LOCALHOST.into(),
    };
    let relay = UdpSocket::bind((target.ip(), 0))?;
    relay.connect((source, bound.port())).map(|()| relay)
}

impl Interceptor {
    /// Makes Landlock's checks for a `connect` or a datagram to `port` that is carried out in the name of the task `tid`.
    fn ensure_may_send(&self, tid: u32, sender: &UdpSocket, port: u16) -> io::Result<()> {
        self.ensure_allowed(tid, Access::UdpPort(port))?;
        match sender.local_addr()?.port() {
            0 => self.ensure_allowed(tid, Access::UdpAutobind),
            _ => Ok(()),
        }
    }

    /// Decides where the datagrams of `sender` to `target` go, and relays them if that is the home node.
    fn find_route(&self, tid: u32, sender: &UdpSocket, target: SocketAddr) -> io::Result<Via> {
        let mut receivers = sockets::udp_sockets()?;
        receivers.retain(|_, port| *port == target.port());
        if !receivers.is_empty() {
            let mut own = Vec::from_iter(self.job.sockets()?.into_iter().map(|(inode, _)| inode));
            own.extend(lock(&self.routes).iter().filter_map(Route::relay_inode));
            if own.iter().any(|inode| receivers.contains_key(inode)) {
                return Ok(Via::ThisHost);
            }
        }
        self.ensure_may_send(tid, sender, target.port())?;
        let (channel, user) = (self.new_channel(), job::user_of(tid)?);
        let request = SocketRequest::Connect {
            channel,
            kind: libc::SOCK_DGRAM,
            address: Address::Tcp(target),
            user,
        };
        let peer_ids = match self.call(tid, request) {
            Ok(Some(Outcome::Connected(ids))) => ids,
            Err(error) if error.kind() != io::ErrorKind::ConnectionRefused => return Err(error),
            // Home has no receiver, or is severed.
            _ => {
                let is_server = (1..FIRST_EPHEMERAL).contains(&sender.local_addr()?.port());
                let is_answer = is_server && target.port() >= FIRST_EPHEMERAL;
                return Ok(match receivers.is_empty() {
                    true => Via::Unbound,
                    false if is_answer => Via::ThisHost,
                    false => Via::Nowhere,
                });
            }
        };
        let describe = |relay: UdpSocket| {
            let via = Via::Relay {
                channel,
                inode: file::status_of_cached(relay.as_fd())?.inode,
                port: relay.local_addr()?.port(),
            };
            Ok((via, relay))
        };
        let found = relay_socket(sender, target).and_then(describe);
        let (via, relay) = found.inspect_err(|_| self.take(channel, None))?;
        self.take(channel, Some((relay.into(), peer_ids)));
        Ok(via)
    }

    /// Returns where the datagrams of `sender` to `asked` go.
    fn via(
        &self,
        tid: u32,
        (sender, inode): (&UdpSocket, u64),
        asked: SocketAddr,
    ) -> io::Result<Via> {
        let Some(target) = sockets::at_home(asked).filter(|target| target.port() != 0) else {
            return Ok(Via::ThisHost);
        };
        let socket = (inode, sender.local_addr()?.port());
        let is_meant = |route: &&Route| (route.socket, route.target) == (socket, target);
        if let Some(route) = lock(&self.routes).iter().find(is_meant) {
            return Ok(route.via);
        }
        if !job::shares_network(tid)? {
            return Ok(Via::ThisHost);
        }
        let via = self.find_route(tid, sender, target)?;
        let socket = (inode, sender.local_addr()?.port());
        lock(&self.routes).push(Route {
            socket,
            target,
            via,
        });
        Ok(via)
    }

    /// Like [`Self::via`], but a connected socket keeps the peer that it has.
    fn route(&self, tid: u32, sender: (&UdpSocket, u64), asked: SocketAddr) -> io::Result<Via> {
        match sender.0.peer_addr().ok() == Some(asked) {
            true => Ok(Via::ThisHost),
            false => self.via(tid, sender, asked),
        }
    }

    /// Fails if `sender` is a unix datagram socket, and none of the processes has the abstract name `to`. Such datagrams are
    /// not relayed, and whoever has the name on this host is not the one at home.
    pub(super) fn ensure_no_stranger(
        &self,
        tid: u32,
        sender: &OwnedFd,
        to: &Address,
    ) -> io::Result<()> {
        let Address::Abstract(name) = to else {
            return Ok(());
        };
        let is_meant = |socket: &OwnedFd, is_peer| {
            let found = net::name(socket.as_fd(), is_peer).ok();
            found.as_deref().and_then(sockets::parse).as_ref() == Some(to)
        };
        if !sockets::is_unix_datagram(sender)
            || is_meant(sender, true)
            || !job::shares_network(tid)?
        {
            return Ok(());
        }
        let is_receiver = |holder: &Holder| {
            job::copy(*holder).is_ok_and(|(socket, _)| {
                sockets::is_unix_datagram(&socket) && is_meant(&socket, false)
            })
        };
        let last = *lock(&self.last_receiver);
        if last.as_ref().is_some_and(is_receiver) {
            return Ok(());
        }
        let mut holders = self.job.sockets()?.into_iter().map(|(_, holder)| holder);
        if let Some(holder) = holders.find(is_receiver) {
            *lock(&self.last_receiver) = Some(holder);
            return Ok(());
        }
        self.report(
            "datagrams to an abstract socket do not reach the home node",
            Err(io::Error::other(format!("@{}", name.escape_ascii()))),
        );
        Err(Errno::ECONNREFUSED.into())
    }

    pub(super) fn connect_udp(
        &self,
        holder @ (tid, _): Holder,
        (sender, inode): (&UdpSocket, u64),
        asked: SocketAddr,
    ) -> io::Result<Verdict> {
        let via = self.route(tid, (sender, inode), asked)?;
        if matches!(via, Via::ThisHost) {
            return Ok(Verdict::Continue);
        }
        self.ensure_may_send(tid, sender, asked.port())?;
        // At home its first datagram would have brought this error.
        sender.connect(via.address(asked).ok_or(Errno::ECONNREFUSED)?)?;
        if matches!(via, Via::Unbound) {
            let mut all = lock(&self.early_senders);
            all.retain(|early| early.inode != inode);
            all.push(EarlySender {
                holder,
                inode,
                asked,
                dead_end: None,
            });
        }
        Ok(Verdict::Done)
    }

    /// Returns a copy of the socket, or `None` if the processes have closed it.
    fn find_sender(&self, early: &mut EarlySender) -> io::Result<Option<UdpSocket>> {
        if job::socket_at(early.holder)? != Some(early.inode) {
            let mut all = self.job.sockets()?.into_iter();
            let Some((_, holder)) = all.find(|(inode, _)| *inode == early.inode) else {
                return Ok(None);
            };
            early.holder = holder;
        }
        let (socket, inode) = job::copy(early.holder)?;
        Ok((inode == early.inode).then(|| socket.into()))
    }

    /// Connects a socket to the receiver that its port has now. Returns whether it has yet to get one.
    fn reconnect(&self, early: &mut EarlySender) -> io::Result<bool> {
        let asked = early.asked;
        let target = sockets::at_home(asked).ok_or(Errno::EINVAL)?;
        let port = match &early.dead_end {
            Some(socket) => socket.local_addr()?.port(),
            None => asked.port(),
        };
        let is_unchanged = |sender: &UdpSocket| {
            let peer = sender.peer_addr().ok().and_then(sockets::loopback);
            peer == Some(SocketAddr::new(target.ip(), port))
        };
        let Some(sender) = self.find_sender(early)?.filter(is_unchanged) else {
            return Ok(false);
        };
        let via = self.via(early.holder.0, (&sender, early.inode), asked)?;
        if !is_unchanged(&sender) {
            return Ok(false);
        }
        match via.address(asked) {
            Some(to) => {
                sender.connect(to)?;
                early.dead_end = None;
            }
            None if early.dead_end.is_some() => {}
            None => {
                let dead_end = UdpSocket::bind((target.ip(), 0))?;
                let own = dead_end.local_addr()?;
                dead_end.connect(own)?;
                sender.connect((asked.ip(), own.port()))?;
                early.dead_end = Some(dead_end);
            }
        }
        Ok(matches!(via, Via::Unbound | Via::Nowhere))
    }

    /// Leads the sockets that were connected before their port was bound to a receiver at home, and away from a stranger.
    pub(super) fn check_early_senders(&self) {
        let mut all = std::mem::take(&mut *lock(&self.early_senders));
        all.retain_mut(|early| {
            let result = self.reconnect(early);
            let is_waiting = !matches!(result, Ok(false));
            // Its task may have exited meanwhile.
            if job::socket_at(early.holder).is_ok_and(|inode| inode == Some(early.inode)) {
                self.report("datagrams may not reach the home node", result.map(drop));
            }
            is_waiting
        });
        lock(&self.early_senders).extend(all);
    }

    pub(super) fn send(&self, call: &Notification) -> io::Result<Verdict> {
        let (socket, inode) = job::copy((call.tid, call.arguments[0] as u32))?;
        let flags = call.arguments[if call.call == libc::SYS_sendmsg { 2 } else { 3 }] as i32;
        if !sockets::is_udp(&socket) {
            for to in messages(call)?.into_iter().filter_map(|message| message.to) {
                self.ensure_no_stranger(call.tid, &socket, &to)?;
            }
            // The error of a host without TCP Fast Open, after which programs call `connect`.
            return Ok(match flags & libc::MSG_FASTOPEN {
                0 => Verdict::Continue,
                _ => Verdict::Failed(libc::EOPNOTSUPP),
            });
        }
        let sender = UdpSocket::from(socket);
        let (messages, mut routes) = (messages(call)?, Vec::new());
        for message in &messages {
            let route = |asked| {
                let via = self.route(call.tid, (&sender, inode), asked);
                via.map(|via| via.address(asked))
            };
            routes.push(message.inet_address().map(route).transpose()?);
        }
        let mut all = messages.iter().zip(routes);
        if all
            .clone()
            .all(|(message, route)| route == message.inet_address().map(Some))
        {
            return Ok(Verdict::Continue);
        }
        let flags = MsgFlags::from_bits_retain(flags & libc::MSG_MORE) | MsgFlags::MSG_DONTWAIT;
        let mut sent = 0;
        let send = |(message, route): (&Message, Option<Option<SocketAddr>>)| {
            if let Some(asked) = message.inet_address() {
                self.ensure_may_send(call.tid, &sender, asked.port())?;
            }
            let (fd, payload) = (sender.as_raw_fd(), message.payload(call)?);
            let length = match route {
                Some(Some(to)) => socket::sendto(fd, &payload, &SockaddrStorage::from(to), flags)?,
                Some(None) => payload.len(),
                None => socket::send(fd, &payload, flags)?,
            };
            if call.call != libc::SYS_sendmmsg {
                sent = length as u64;
                return Ok(());
            }
            let length_at = call.arguments[1].wrapping_add(sent * HEADER + LENGTH_AT);
            sent += 1;
            job::write_memory(call.tid, length_at, &(length as u32).to_ne_bytes())
        };
        match all.try_for_each(send) {
            Err(error) if sent == 0 => Err(error),
            _ => Ok(Verdict::Value(sent)),
        }
    }

    /// Ends the relays of closed or disconnected sockets, and forgets the other routes: a receiver may have come or gone.
    pub(super) fn check_routes(&self) -> io::Result<()> {
        let mut routes = lock(&self.routes);
        routes.retain(|route| route.relay_inode().is_some());
        if routes.is_empty() {
            return Ok(());
        }
        // One reading can skip a socket while others are closed.
        let mut open = sockets::udp_sockets()?;
        open.extend(sockets::udp_sockets()?);
        routes.retain(|route| match route.via {
            Via::Relay { channel, inode, .. }
                if !open.contains_key(&inode)
                    || open.get(&route.socket.0) != Some(&route.socket.1) =>
            {
                self.client
                    .push(move |client| client.channels.close(channel, &mut client.stream));
                false
            }
            _ => true,
        });
        Ok(())
    }
}
