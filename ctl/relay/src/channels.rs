// SPDX-License-Identifier: GPL-2.0
//! All channels of one end of a relay, and the stream that they share.

use crate::channel::wait_out;
use crate::channel::Channel;
use crate::channel_set::ChannelSet;
use crate::message::Event;
use crate::message::Message;
use crate::spec::ChannelId;
use crate::stream::Incoming;
use crate::stream::Stream;
use nix::errno::Errno;
use pmig_sys::job;
use std::io;
use std::time::Duration;

/// The channels of a deputy or a proxy.
#[derive(Debug)]
pub(crate) struct Channels {
    pub(crate) stream: Stream,
    set: ChannelSet,
}

impl Channels {
    pub(crate) fn new(stream: Stream) -> Self {
        Self {
            stream,
            // Each channel is added with its side.
            set: ChannelSet::at_home(),
        }
    }

    pub(crate) fn add(&mut self, channel: Channel) {
        self.set.all.insert(channel.spec.id, channel);
    }

    pub(crate) fn get(&self, id: ChannelId) -> Option<&Channel> {
        self.set.all.get(&id)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Channel> {
        self.set.all.values()
    }

    /// Returns the channel of the controlling terminal.
    pub(crate) fn controlling(&self) -> Option<&Channel> {
        self.iter().find(|one| one.spec.endpoint.is_controlling())
    }

    /// Calls `each` with every channel, the stream and a buffer, and then closes the channels that are over.
    pub(crate) fn for_each(&mut self, mut each: impl FnMut(&mut Channel, &mut Stream, &mut [u8])) {
        for channel in self.set.all.values_mut() {
            each(channel, &mut self.stream, &mut self.set.buffer);
        }
        self.tidy();
    }

    /// See [`ChannelSet::tidy`].
    pub(crate) fn tidy(&mut self) {
        self.set.tidy();
    }

    /// Removes all channels.
    pub(crate) fn take(&mut self) -> impl Iterator<Item = Channel> + use<> {
        std::mem::take(&mut self.set.all).into_values()
    }

    /// Waits at most `timeout` for the link, the channels and `others`, and serves the files that are ready. Returns what
    /// has arrived on the link.
    pub(crate) fn step(
        &mut self,
        others: &mut [libc::pollfd],
        timeout: Option<Duration>,
    ) -> io::Result<Vec<Incoming>> {
        self.stream.flush();
        let files = self.set.entries(&self.stream);
        let mut entries = [&self.stream.entries(), &*others, &files].concat();
        if let Err(error) = job::poll(&mut entries, timeout) {
            if error.kind() != io::ErrorKind::OutOfMemory {
                return Err(error);
            }
            wait_out(Errno::ENOMEM, &mut self.stream);
        }
        let (links, rest) = entries.split_at(2);
        let (polled, files) = rest.split_at(others.len());
        others.copy_from_slice(polled);
        self.set.serve(files, &mut self.stream);
        Ok(match Stream::has_input(links) {
            true => self.stream.receive(),
            false => Vec::new(),
        })
    }

    /// Passes an event to its channel. One for a channel that is over is dropped.
    pub(crate) fn deliver(&mut self, id: ChannelId, event: Event, data: Vec<u8>) {
        self.set.deliver(id, event, data, &mut self.stream);
    }

    /// Sends an event of something that is not in this set.
    pub(crate) fn tell(&mut self, id: ChannelId, event: Event) {
        self.stream.send(&Message::Channel(id, event));
    }
}
