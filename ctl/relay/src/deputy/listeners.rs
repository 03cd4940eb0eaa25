// SPDX-License-Identifier: GPL-2.0
//! Accepts new clients of the process's TCP listeners at home.

use crate::channel::Channel;
use crate::channel::Side;
use crate::channels::Channels;
use crate::flow::Flow;
use crate::message::Message;
use crate::poll;
use crate::spec::ChannelId;
use crate::spec::ChannelSpec;
use crate::spec::Endpoint;
use std::collections::BTreeMap;
use std::io;
use std::net::TcpListener;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;

/// The listeners of a deputy.
#[derive(Debug)]
pub(super) struct Listeners {
    all: BTreeMap<ChannelId, (ChannelSpec, TcpListener)>,
    pub(super) next_id: ChannelId,
    /// Whether the last `accept` has failed, as for lack of file descriptors.
    is_pausing: bool,
}

impl Listeners {
    /// Creates an empty set that gives new connections IDs from `next_id` on.
    pub(super) fn new(next_id: ChannelId) -> Self {
        Self {
            all: BTreeMap::new(),
            next_id,
            is_pausing: false,
        }
    }

    pub(super) fn add(&mut self, spec: ChannelSpec, socket: OwnedFd) -> io::Result<()> {
        let listener = TcpListener::from(socket);
        listener.set_nonblocking(true)?;
        self.all.insert(spec.id, (spec, listener));
        Ok(())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (ChannelSpec, BorrowedFd<'_>)> {
        let all = self.all.values();
        all.map(|(spec, listener)| (spec.clone(), listener.as_fd()))
    }

    pub(super) fn remove(&mut self, id: ChannelId) {
        self.all.remove(&id);
    }

    pub(super) fn is_pausing(&self) -> bool {
        self.is_pausing
    }

    /// Returns what to wait for.
    pub(super) fn entries(&self, has_room: bool) -> impl Iterator<Item = libc::pollfd> + '_ {
        let all = self
            .all
            .values()
            .filter(move |_| has_room && !self.is_pausing);
        all.map(|(_, listener)| poll::entry(listener.as_fd(), libc::POLLIN))
    }

    /// Accepts a connection on each listener, if any of `entries` is ready.
    pub(super) fn accept(&mut self, entries: &[libc::pollfd], channels: &mut Channels) {
        self.is_pausing = false;
        if entries.iter().all(|entry| entry.revents == 0) {
            return;
        }
        for (_, listener) in self.all.values() {
            let accepted = listener.accept();
            let accepted = accepted.and_then(|(new, peer)| Ok(([new.local_addr()?, peer], new)));
            match accepted {
                Ok((addresses, connection)) => {
                    // The process's own socket has delayed what was to be delayed.
                    let _ = connection.set_nodelay(true);
                    let spec = ChannelSpec {
                        id: self.next_id,
                        endpoint: Endpoint::Tcp(addresses),
                        is_shared: false,
                    };
                    self.next_id = self.next_id.wrapping_add(1);
                    channels.stream.send(&Message::Accepted(spec.clone()));
                    channels.add(Channel::new(
                        spec,
                        Side::Home,
                        connection.into(),
                        Flow::default(),
                    ));
                }
                Err(error) => self.is_pausing |= error.kind() != io::ErrorKind::WouldBlock,
            }
        }
    }
}
