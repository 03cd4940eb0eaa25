// SPDX-License-Identifier: GPL-2.0
//! The home node's ends of a visitor's connections, and its listeners here.
//!
//! A connection is relayed once the client has said that it has the other end. What may block or needs another real UID has
//! a [worker](super::workers).

use crate::paths;
use crate::paths::Roots;
use crate::protocol;
use crate::protocol::failure;
use crate::protocol::Address;
use crate::protocol::ListenerId;
use crate::protocol::Outcome;
use crate::protocol::SocketRequest;
use crate::protocol::FIRST_ACCEPTED;
use crate::protocol::NO_REPLY;
use crate::server::workers::Workers;
use crate::sockets;
use nix::errno::Errno;
use nix::sys::socket;
use nix::sys::socket::sockopt;
use nix::sys::socket::Backlog;
use pmig_relay::channel_set::ChannelSet;
use pmig_relay::message::Event;
use pmig_relay::message::Message;
use pmig_relay::poll;
use pmig_relay::spec::ChannelId;
use pmig_relay::stream::Stream;
use pmig_sys::job;
use pmig_sys::net;
use pmig_sys::process;
use std::collections::BTreeMap;
use std::collections::HashMap;
use std::collections::HashSet;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::thread;
use std::time::Duration;
use std::time::Instant;

/// How often an address is tried that is in use, as by the deputy or by the session of the last host.
const BIND_INTERVAL: Duration = Duration::from_secs(1);
/// The most listeners, and connections that the client has not taken yet.
const MAX_EACH: usize = 1024;

/// The ID of a request, and what its thread has come to: perhaps a connection for a channel.
type Finished = (u64, io::Result<Option<(ChannelId, Connection)>>);
/// A socket, and the IDs that its peer is to see.
type Connection = (OwnedFd, [u32; 2]);

/// The number of accepted connections, and the type and address of each listener.
pub(super) type SavedListeners = (ChannelId, Vec<(ListenerId, (i32, Address))>);

#[derive(Debug)]
struct Listener {
    /// `None` for a socket file, which is bound once.
    address: Option<(i32, Address)>,
    socket: Option<OwnedFd>,
    is_listening: bool,
}

#[derive(Debug)]
pub(super) struct Sockets {
    pub(super) channels: ChannelSet,
    offered: HashMap<ChannelId, Connection>,
    listeners: BTreeMap<ListenerId, Listener>,
    accepted: ChannelId,
    /// When binding or accepting is tried again.
    retry_at: Option<Instant>,
    /// Why an address that is free cannot be bound, until that is reported.
    bind_error: Option<io::Error>,
    /// Whether the addresses are left to the processes, which come home.
    is_yielding: bool,
    /// The requests that have a thread.
    running: HashSet<u64>,
    workers: Workers<Finished>,
}

fn bind(kind: i32, address: &Address) -> io::Result<OwnedFd> {
    let (socket, name) = sockets::open(kind | libc::SOCK_NONBLOCK, address)?;
    if matches!(address, Address::Tcp(_)) {
        socket::setsockopt(&socket, sockopt::ReuseAddr, &true)?;
    }
    net::bind(socket.as_fd(), &name)?;
    socket::listen(&socket, Backlog::MAXALLOWABLE)?;
    Ok(socket)
}

fn effective_ids() -> [u32; 2] {
    [
        nix::unistd::geteuid().as_raw(),
        nix::unistd::getegid().as_raw(),
    ]
}

impl Sockets {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            channels: ChannelSet::at_home(),
            offered: HashMap::new(),
            listeners: BTreeMap::new(),
            accepted: 0,
            retry_at: None,
            bind_error: None,
            is_yielding: false,
            running: HashSet::new(),
            workers: Workers::new()?,
        })
    }

    /// Takes the socket of a new socket file.
    pub(super) fn add_bound(&mut self, id: ListenerId, socket: OwnedFd) {
        let (address, socket) = (None, Some(socket));
        let is_listening = false;
        self.listeners.insert(
            id,
            Listener {
                address,
                socket,
                is_listening,
            },
        );
    }

    /// Carries out a request. Returns `None` if a thread will answer.
    pub(super) fn apply(
        &mut self,
        roots: &Roots,
        id: u64,
        request: SocketRequest,
    ) -> io::Result<Option<Outcome>> {
        match request {
            SocketRequest::Connect {
                channel,
                kind,
                address,
                ..
            } => {
                let root = roots.find(&sockets::root())?;
                return self.start(id, move || {
                    let socket = match &address {
                        Address::File(path) => {
                            sockets::connect_to_file(kind, &paths::resolve(&root, path)?)?
                        }
                        other => sockets::connect(kind, other)?,
                    };
                    Ok(Some((channel, (socket, effective_ids()))))
                });
            }
            SocketRequest::Kill { pid, signal, .. } => {
                return self.start(id, move || {
                    nix::sys::prctl::set_keepcaps(true)?;
                    // The real UID counts too.
                    process::set_thread_real_uid(nix::unistd::geteuid().as_raw())?;
                    // 0 would be the process group of this program.
                    let pid = (pid != 0).then_some(pid).ok_or(Errno::EINVAL)?;
                    job::kill(pid, signal).map(|()| None)
                });
            }
            SocketRequest::Sync => {
                return self.start(id, || {
                    nix::unistd::sync();
                    Ok(None)
                });
            }
            SocketRequest::Take(channel, is_taken) => {
                if let Some((socket, ids)) = self.offered.remove(&channel).filter(|_| is_taken) {
                    self.channels.add_socket(channel, socket, ids)?;
                }
            }
            SocketRequest::Listen(id, None) => {
                let listener = self.listeners.get_mut(&id).ok_or(Errno::EBADF)?;
                socket::listen(
                    listener.socket.as_ref().ok_or(Errno::EBADF)?,
                    Backlog::MAXALLOWABLE,
                )?;
                listener.is_listening = true;
            }
            SocketRequest::Listen(..) if self.listeners.len() >= MAX_EACH => {
                return Err(Errno::ENOBUFS.into())
            }
            SocketRequest::Listen(id, Some(address)) => self.add_listener(id, address),
            SocketRequest::Close(id) => drop(self.listeners.remove(&id)),
        }
        Ok(Some(Outcome::Done))
    }

    fn start(
        &mut self,
        id: u64,
        work: impl FnOnce() -> io::Result<Option<(ChannelId, Connection)>> + Send + 'static,
    ) -> io::Result<Option<Outcome>> {
        if self.offered.len() >= MAX_EACH {
            return Err(Errno::ENOBUFS.into());
        }
        self.workers.start(move || (id, work()))?;
        self.running.insert(id);
        Ok(None)
    }

    /// Binds the listeners that have no socket. A process at home may have the address, which is then its own here.
    fn bind_all(&mut self) {
        self.retry_at = None;
        for listener in self
            .listeners
            .values_mut()
            .filter(|one| one.socket.is_none() && !self.is_yielding)
        {
            match listener
                .address
                .as_ref()
                .map(|(kind, address)| bind(*kind, address))
                .transpose()
            {
                Ok(socket) => listener.socket = socket,
                // It is taken, or this host has no IPv6.
                Err(error)
                    if matches!(
                        error.raw_os_error(),
                        Some(libc::EADDRINUSE | libc::EADDRNOTAVAIL | libc::EAFNOSUPPORT)
                    ) => {}
                Err(error) => self.bind_error = Some(error),
            }
            if listener.socket.is_none() {
                self.retry_at = Some(Instant::now() + BIND_INTERVAL);
            }
        }
    }

    /// Frees the addresses of the listeners, or takes them again.
    pub(super) fn set_yielding(&mut self, is_yielding: bool) {
        self.is_yielding = is_yielding;
        for listener in self
            .listeners
            .values_mut()
            .filter(|one| one.address.is_some() && is_yielding)
        {
            listener.socket = None;
        }
        self.bind_all();
    }

    /// Ends the connections, and returns the listeners that a later server can bind again.
    pub(super) fn save(&mut self, stream: &mut Stream) -> SavedListeners {
        self.channels.abort(stream);
        for channel in std::mem::take(&mut self.offered).into_keys() {
            stream.send_with(&Message::Channel(channel, Event::Reset), &[]);
        }
        for id in std::mem::take(&mut self.running) {
            protocol::send(stream, id, &Outcome::Failed(libc::ECONNRESET), &[]);
        }
        if self.listeners.values().any(|one| one.address.is_none()) {
            protocol::send(stream, NO_REPLY, &Outcome::Unbound, &[]);
        }
        let all = self.listeners.iter();
        let all = all.filter_map(|(id, one)| Some((*id, one.address.clone()?)));
        (self.accepted, all.collect())
    }

    pub(super) fn resume(&mut self, (accepted, all): SavedListeners) {
        self.accepted = accepted;
        all.into_iter()
            .for_each(|(id, address)| self.add_listener(id, address));
    }

    fn add_listener(&mut self, id: ListenerId, address: (i32, Address)) {
        let listener = Listener {
            address: Some(address),
            socket: None,
            is_listening: true,
        };
        self.listeners.insert(id, listener);
        self.bind_all();
    }

    /// Closes all but the channels, which may still have data to deliver.
    pub(super) fn end(&mut self) {
        self.listeners.clear();
        self.offered.clear();
    }

    pub(super) fn timeout(&self) -> Option<Duration> {
        Some(self.retry_at?.saturating_duration_since(Instant::now()))
    }

    fn listening(&self) -> impl Iterator<Item = (ListenerId, &OwnedFd)> {
        let all = self.listeners.iter();
        let all = all.filter(|(_, one)| one.is_listening && self.offered.len() < MAX_EACH);
        all.filter_map(|(id, one)| Some((*id, one.socket.as_ref()?)))
    }

    /// Returns what to wait for.
    pub(super) fn entries(&mut self, stream: &Stream) -> Vec<libc::pollfd> {
        let own = self
            .listening()
            .map(|(_, socket)| poll::entry(socket.as_fd(), libc::POLLIN));
        let own: Vec<_> = [self.workers.entry()].into_iter().chain(own).collect();
        [self.channels.entries(stream), own].concat()
    }

    /// Handles the events of [`Self::entries`].
    pub(super) fn serve(&mut self, entries: &[libc::pollfd], stream: &mut Stream) {
        let own = self.channels.serve(entries, stream);
        if self.timeout() == Some(Duration::ZERO) {
            self.bind_all();
        }
        if let Some(error) = self.bind_error.take() {
            stream.report(&format!("the home node does not reach a listener: {error}"));
        }
        if own.iter().all(|entry| entry.revents == 0) {
            return;
        }
        for (id, result) in self.workers.take() {
            self.running.remove(&id);
            let outcome = result.and_then(|connection| match connection {
                Some((channel, socket)) => self.offer(channel, socket).map(Outcome::Connected),
                None => Ok(Outcome::Done),
            });
            protocol::send(
                stream,
                id,
                &outcome.unwrap_or_else(|error| failure(&error).0),
                &[],
            );
        }
        let accepted = self
            .listening()
            .map(|(id, socket)| (id, net::accept(socket.as_fd())));
        for (listener, socket) in accepted.collect::<Vec<_>>() {
            self.accepted = (self.accepted + 1) % FIRST_ACCEPTED;
            let channel = FIRST_ACCEPTED + self.accepted;
            match socket.and_then(|socket| self.offer(channel, (socket, effective_ids()))) {
                Ok(peer_ids) => protocol::send(
                    stream,
                    NO_REPLY,
                    &Outcome::Accepted {
                        listener,
                        channel,
                        peer_ids,
                    },
                    &[],
                ),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                // The connection stays in the queue, as for lack of file descriptors.
                Err(_) => thread::sleep(Duration::from_millis(20)),
            }
        }
    }

    /// Keeps a connection for the client, and returns the IDs of its peer.
    fn offer(&mut self, channel: ChannelId, connection: Connection) -> io::Result<[u32; 2]> {
        let peer = socket::getsockopt(&connection.0, sockopt::PeerCredentials)?;
        self.offered.insert(channel, connection);
        Ok([peer.uid(), peer.gid()])
    }
}
