// SPDX-License-Identifier: GPL-2.0
//! The forwarder: relays the connections of a service or container. One runs on its old host, and one on its new host.
//!
//! Unlike a deputy and a proxy, neither is related to the processes, so their unit may stop and start. The agents give each
//! its end of a connection, the remote one first. That leaves its end alone until [`Message::Accepted`] arrives.

use crate::channel;
use crate::channel::Channel;
use crate::channel::Side;
use crate::channels::Channels;
use crate::flow::Flow;
use crate::mailbox;
use crate::mailbox::Mailbox;
use crate::mailbox::Order;
use crate::message::Event;
use crate::message::Message;
use crate::poll;
use crate::program::FORWARDER;
use crate::spec::ChannelId;
use crate::spec::Endpoint;
use crate::spec::Forwarded;
use crate::stream::Incoming;
use crate::stream::Stream;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;

/// A forwarder's answer to [`Order::Describe`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Inventory {
    /// Its connections.
    pub endpoints: Vec<Endpoint>,
    /// The ID of the last one that it was given.
    pub last_id: ChannelId,
}

struct Forwarder {
    mailbox: Mailbox,
    side: Side,
    channels: Channels,
    /// The connections that the other forwarder may not have yet.
    pending: BTreeMap<ChannelId, Channel>,
    last_id: ChannelId,
    /// Whether no more connections will come.
    is_retired: bool,
    has_sent_finished: bool,
    is_over: bool,
}

/// Runs as a forwarder.
pub(crate) fn run(mailbox: Mailbox, is_home: bool) -> io::Result<()> {
    nix::sys::prctl::set_name(FORWARDER)?;
    let signals = pmig_sys::job::catch_signals()?;
    mailbox.sign(mailbox::STARTED);
    let mut forwarder = Forwarder {
        mailbox,
        side: if is_home { Side::Home } else { Side::Remote },
        channels: Channels::new(Stream::default()),
        pending: BTreeMap::new(),
        last_id: 0,
        is_retired: false,
        has_sent_finished: false,
        is_over: false,
    };
    while !forwarder.is_over {
        let signal = poll::entry(signals.as_fd(), libc::POLLIN);
        let mut entries = [forwarder.mailbox.entry(), signal];
        let arrived = forwarder.channels.step(&mut entries, None)?;
        if entries[0].revents != 0 {
            forwarder.obey();
        }
        for incoming in arrived {
            forwarder.receive(incoming)?;
        }
        if entries[1].revents != 0 {
            let number = signals.read_signal()?.map(|info| info.ssi_signo as i32);
            forwarder.is_over |= number == Some(libc::SIGTERM);
        }
        forwarder.finish_if_idle();
    }
    forwarder.reset_all();
    forwarder.mailbox.sign(mailbox::FINISHED);
    Ok(())
}

impl Forwarder {
    fn obey(&mut self) {
        let Some((order, mut files)) = self.mailbox.next_with_files() else {
            return;
        };
        if let Order::Forward(connections) = order {
            let all = connections.into_iter().zip(files);
            return all.for_each(|(connection, socket)| self.add(connection, socket));
        }
        match (order, files.pop()) {
            (Order::Link, Some(socket)) => self.channels.stream.attach(socket),
            (Order::Describe { .. }, Some(socket)) => {
                let all = self.channels.iter().chain(self.pending.values());
                let inventory = Inventory {
                    endpoints: all.map(|channel| channel.spec.endpoint.clone()).collect(),
                    last_id: self.last_id,
                };
                // The agent gives up by itself.
                let _ = mailbox::send(socket.as_fd(), &inventory, &[]);
            }
            (Order::Retire, _) => self.is_retired = true,
            (Order::Sever, _) => self.is_over = true,
            _ => {}
        }
    }

    fn add(&mut self, Forwarded { spec, sender }: Forwarded, socket: OwnedFd) {
        self.last_id = spec.id;
        let mut channel = Channel::new(spec.clone(), self.side, socket, Flow::default());
        channel.passing.sender = sender;
        if self.side == Side::Home {
            self.channels.stream.send(&Message::Accepted(spec));
            self.channels.add(channel);
        } else {
            self.pending.insert(spec.id, channel);
        }
    }

    fn receive(&mut self, incoming: Incoming) -> io::Result<()> {
        let Incoming::Message(message, data) = incoming else {
            return Ok(());
        };
        match message {
            Message::Channel(id, event) => self.channels.deliver(id, event, data),
            Message::Accepted(spec) => {
                while !self.pending.contains_key(&spec.id) && self.mailbox.has_order()? {
                    self.obey();
                }
                // IDs ascend, so the other host has given up the earlier ones.
                self.pending = self.pending.split_off(&spec.id);
                match self.pending.remove(&spec.id) {
                    Some(channel) => self.channels.add(channel),
                    None => self.channels.tell(spec.id, Event::Reset),
                }
            }
            Message::Finished if self.side == Side::Home => self.is_over = true,
            Message::Finished => self.is_retired = true,
            _ => {}
        }
        Ok(())
    }

    /// The one at home says so first, and exits at the answer. Its agent then has the other one ended.
    fn finish_if_idle(&mut self) {
        if self.is_retired && !self.has_sent_finished && self.channels.iter().next().is_none() {
            self.has_sent_finished = true;
            self.channels.stream.send(&Message::Finished);
        }
    }

    /// An end of file would pass a truncated stream off as complete.
    fn reset_all(&mut self) {
        let pending = std::mem::take(&mut self.pending).into_values();
        for channel in self.channels.take().chain(pending) {
            self.channels.tell(channel.spec.id, Event::Reset);
            channel::reset(&channel.fd);
        }
        self.channels.stream.flush_all();
    }
}
