// SPDX-License-Identifier: GPL-2.0
//! All channels of one end of a relay, and the stream that they share.

use crate::channel::wait_out;
use crate::channel::Channel;
use crate::channel::CHUNK;
use crate::mailbox;
use crate::message::Event;
use crate::message::Message;
use crate::spec::ChannelId;
use crate::stream::Incoming;
use crate::stream::Stream;
use nix::errno::Errno;
use pmig_sys::job;
use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

/// The channels of a deputy or a proxy.
#[derive(Debug)]
pub(crate) struct Channels {
    pub(crate) stream: Stream,
    all: BTreeMap<ChannelId, Channel>,
    buffer: Vec<u8>,
}

impl Channels {
    pub(crate) fn new(stream: Stream) -> Self {
        Self {
            stream,
            all: BTreeMap::new(),
            buffer: vec![0; CHUNK],
        }
    }

    pub(crate) fn add(&mut self, channel: Channel) {
        self.all.insert(channel.spec.id, channel);
    }

    pub(crate) fn get(&self, id: ChannelId) -> Option<&Channel> {
        self.all.get(&id)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Channel> {
        self.all.values()
    }

    /// Returns the channel of the controlling terminal.
    pub(crate) fn controlling(&self) -> Option<&Channel> {
        self.iter().find(|one| one.spec.endpoint.is_controlling())
    }

    /// Calls `each` with every channel, the stream and a buffer, and then closes the channels that are over.
    pub(crate) fn for_each(&mut self, mut each: impl FnMut(&mut Channel, &mut Stream, &mut [u8])) {
        for channel in self.all.values_mut() {
            each(channel, &mut self.stream, &mut self.buffer);
        }
        self.tidy();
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

    /// Removes all channels.
    pub(crate) fn take(&mut self) -> impl Iterator<Item = Channel> {
        std::mem::take(&mut self.all).into_values()
    }

    /// Waits at most `timeout` for the link, the channels and `others`, and serves the files that are ready. Returns what
    /// has arrived on the link.
    pub(crate) fn step(
        &mut self,
        others: &mut [libc::pollfd],
        timeout: Option<Duration>,
    ) -> io::Result<Vec<Incoming>> {
        self.stream.flush();
        let mut entries = [&[self.stream.entry()], &*others].concat();
        let mut ids = Vec::with_capacity(self.all.len());
        for channel in self.all.values() {
            if let Some(events) = channel.interest(&self.stream) {
                entries.push(mailbox::entry(channel.fd.as_fd(), events));
                ids.push(channel.spec.id);
            }
        }
        if let Err(error) = job::poll(&mut entries, timeout) {
            if error.kind() != io::ErrorKind::OutOfMemory {
                return Err(error);
            }
            wait_out(Errno::ENOMEM, &mut self.stream);
        }
        let (first, files) = entries.split_at(1 + others.len());
        others.copy_from_slice(&first[1..]);
        for (id, entry) in ids
            .iter()
            .zip(files)
            .filter(|(_, entry)| entry.revents != 0)
        {
            if let Some(channel) = self.all.get_mut(id) {
                channel.on_ready(entry, &mut self.stream, &mut self.buffer);
            }
        }
        self.tidy();
        Ok(match first[0].revents & !libc::POLLOUT {
            0 => Vec::new(),
            _ => self.stream.receive(),
        })
    }

    /// Passes an event to its channel. One for a channel that is over is dropped.
    pub(crate) fn deliver(&mut self, id: ChannelId, event: Event, data: Vec<u8>) {
        if let Some(channel) = self.all.get_mut(&id) {
            channel.receive(event, data, &mut self.stream, &mut self.buffer);
            let passed = std::mem::take(&mut channel.passing.channels);
            if channel.is_over() {
                self.all.remove(&id);
            }
            passed
                .into_iter()
                .for_each(|channel| self.add_passed(channel));
        }
    }

    /// Sends an event of something that is not in this set.
    pub(crate) fn tell(&mut self, id: ChannelId, event: Event) {
        self.stream.send(&Message::Channel(id, event));
    }
}
