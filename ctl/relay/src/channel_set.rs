// SPDX-License-Identifier: GPL-2.0
//! The channels of one end of a stream.

use crate::channel::Channel;
use crate::channel::Side;
use crate::channel::CHUNK;
use crate::flow::Flow;
use crate::message::Event;
use crate::poll;
use crate::spec::ChannelId;
use crate::spec::ChannelSpec;
use crate::spec::Endpoint;
use crate::stream::Stream;
use nix::sys::socket;
use nix::sys::socket::sockopt;
use pmig_sys::net;
use std::collections::BTreeMap;
use std::io;
use std::net::TcpStream;
use std::net::UdpSocket;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;

/// Channels, each of which is closed when it is over.
#[derive(Debug)]
pub struct ChannelSet {
    pub(crate) all: BTreeMap<ChannelId, Channel>,
    pub(crate) buffer: Vec<u8>,
    /// That of [`Self::add_socket`].
    side: Side,
    /// Those of the last [`Self::entries`].
    polled: Vec<ChannelId>,
}

impl ChannelSet {
    /// Returns an empty set for the home node.
    pub fn at_home() -> Self {
        Self {
            all: BTreeMap::new(),
            buffer: vec![0; CHUNK],
            side: Side::Home,
            polled: Vec::new(),
        }
    }

    /// Returns an empty set for the host of the processes.
    pub fn remote() -> Self {
        Self {
            side: Side::Remote,
            ..Self::at_home()
        }
    }

    /// Adds a connected unix, TCP or UDP socket that no other process has. `sender` are the IDs of the process at the other
    /// end of the channel.
    pub fn add_socket(&mut self, id: ChannelId, fd: OwnedFd, sender: [u32; 2]) -> io::Result<()> {
        let option = |name| net::number_option(fd.as_fd(), (libc::SOL_SOCKET, name));
        let (endpoint, fd) = if option(libc::SO_DOMAIN)? == libc::AF_UNIX {
            let peer = socket::getsockopt(&fd, sockopt::PeerCredentials)?;
            let endpoint = Endpoint::Unix {
                kind: option(libc::SO_TYPE)?,
                names: Default::default(),
                peer_ids: [peer.uid(), peer.gid()],
            };
            (endpoint, fd)
        } else if option(libc::SO_TYPE)? == libc::SOCK_DGRAM {
            let socket = UdpSocket::from(fd);
            let ends = [socket.local_addr()?, socket.peer_addr()?];
            (Endpoint::Udp(ends), socket.into())
        } else {
            let socket = TcpStream::from(fd);
            // The process's own socket has delayed what was to be delayed.
            socket.set_nodelay(true)?;
            // One that has been reset has no peer, and may still have data.
            let own = socket.local_addr()?;
            (
                Endpoint::Tcp([own, socket.peer_addr().unwrap_or(own)]),
                socket.into(),
            )
        };
        let is_shared = false;
        let spec = ChannelSpec {
            id,
            endpoint,
            is_shared,
        };
        let mut channel = Channel::new(spec, self.side, fd, Flow::default());
        channel.passing.sender = Some(sender);
        self.all.insert(id, channel);
        Ok(())
    }

    /// Relays what a UDP socket has queued, and ends its channel. It has no end of file.
    pub fn close(&mut self, id: ChannelId, stream: &mut Stream) {
        if let Some(mut channel) = self.all.remove(&id) {
            while channel.read(stream, &mut self.buffer) {}
            channel.close(stream);
        }
    }

    /// Returns whether all that was received is written.
    pub fn is_flushed(&self) -> bool {
        self.all.values().all(Channel::is_flushed)
    }

    /// Returns whether all files are read to their end.
    pub fn is_read_out(&self) -> bool {
        self.all.values().all(|one| one.flow.is_read_out)
    }

    /// Resets all connections at both ends.
    pub fn abort(&mut self, stream: &mut Stream) {
        for channel in self.all.values() {
            channel.tell(stream, Event::Reset);
        }
        self.reset();
    }

    /// Resets all connections.
    pub fn reset(&mut self) {
        for channel in std::mem::take(&mut self.all).into_values() {
            crate::channel::reset(&channel.fd);
        }
    }

    /// Adds the channels that were passed, and closes those that are over.
    pub(crate) fn tidy(&mut self) {
        let passed = self
            .all
            .values_mut()
            .flat_map(|one| one.passing.channels.drain(..));
        let passed: Vec<Channel> = passed.collect();
        self.all.retain(|_, channel| !channel.is_over());
        passed
            .into_iter()
            .for_each(|channel| self.add_passed(channel));
    }

    fn add_passed(&mut self, channel: Channel) {
        self.all.entry(channel.spec.id).or_insert(channel);
    }

    /// Returns what to wait for.
    pub fn entries(&mut self, stream: &Stream) -> Vec<libc::pollfd> {
        let entry = |one: &Channel| {
            Some((
                one.spec.id,
                poll::entry(one.fd.as_fd(), one.interest(stream)?),
            ))
        };
        let (polled, entries) = self.all.values().filter_map(entry).unzip();
        self.polled = polled;
        entries
    }

    /// Serves the files that are ready. `entries` start with those of [`Self::entries`]; returns the rest.
    pub fn serve<'a>(
        &mut self,
        entries: &'a [libc::pollfd],
        stream: &mut Stream,
    ) -> &'a [libc::pollfd] {
        let polled = std::mem::take(&mut self.polled);
        for (id, entry) in polled
            .iter()
            .zip(entries)
            .filter(|(_, entry)| entry.revents != 0)
        {
            if let Some(channel) = self.all.get_mut(id) {
                channel.on_ready(entry, stream, &mut self.buffer);
            }
        }
        self.tidy();
        entries.get(polled.len()..).unwrap_or_default()
    }

    /// Passes an event to its channel. One for a channel that is over is dropped.
    pub fn deliver(&mut self, id: ChannelId, event: Event, data: Vec<u8>, stream: &mut Stream) {
        if let Some(channel) = self.all.get_mut(&id) {
            channel.receive(event, data, stream, &mut self.buffer);
            let passed = std::mem::take(&mut channel.passing.channels);
            if channel.is_over() {
                self.all.remove(&id);
            }
            passed
                .into_iter()
                .for_each(|channel| self.add_passed(channel));
        }
    }
}
