// SPDX-License-Identifier: GPL-2.0
//! A reliable, ordered stream of messages over links that come and go.
//!
//! Messages are numbered and kept until they are acknowledged. A new link starts with all of those, and the receiver
//! drops the ones that it has. So there is no handshake, which a stopped deputy could not answer.
//!
//! A link leads to the local agent. A busy stream also gets a *direct link* to the other end, which carries only data and
//! acknowledgements, and only once the other end has written to it. Before a signal, a change of state or a notice, the
//! agents' link catches up with all that is unacknowledged. So the agents see what they act on, in its order, and a direct
//! link may fail at any time.

use crate::frame::Frame;
use crate::frame::Kind;
use crate::frame::Notice;
use crate::link::Link;
use crate::message::Message;
use crate::window::Window;
use serde::Deserialize;
use serde::Serialize;
use std::collections::VecDeque;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;
use std::time::Instant;

/// No more is read from files or signals while a [`Window`] is unacknowledged. It has at least this size.
const MIN_WINDOW: u64 = 384 << 10;
/// How many frames it may have for each [`MIN_WINDOW`].
const WINDOW_FRAMES: u64 = 1024;
/// An acknowledgement is sent after this much. Less than the above, or the stream would stall.
const ACK_BYTES: usize = 64 << 10;
const ACK_FRAMES: usize = 32;
/// More reads than a socket's buffer needs.
const MAX_DRAINING_READS: usize = 256;
/// How many different failures are reported.
const MAX_REPORTS: usize = 16;

/// The state of a stream without its link.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    unacked: Vec<Frame>,
    /// The sequence numbers of the next message to send and to receive.
    sent: u64,
    received: u64,
}

impl Backlog {
    /// Returns the messages that the `other` end has not received, or `None` if these are not two ends of one stream.
    pub(crate) fn unseen_by(&self, other: &Self) -> Option<Vec<(Message, Vec<u8>)>> {
        let all = self.unacked.iter();
        let unseen: Vec<_> = all.filter(|one| one.sequence() >= other.received).collect();
        let numbers = unseen.iter().map(|one| one.sequence());
        if other.received > self.sent || !numbers.eq(other.received..self.sent) {
            return None;
        }
        unseen.into_iter().map(message_of).collect()
    }
}

fn message_of(frame: &Frame) -> Option<(Message, Vec<u8>)> {
    let (message, data) = postcard::take_from_bytes(frame.body()).ok()?;
    Some((message, data.to_vec()))
}

/// What has arrived.
#[derive(Debug, PartialEq, Eq)]
pub enum Incoming {
    /// A message and its data.
    Message(Message, Vec<u8>),
    /// A notice.
    Notice(Notice),
}

/// One end of the stream.
#[derive(Debug, Default)]
pub struct Stream {
    unacked: VecDeque<Arc<Frame>>,
    unacked_bytes: usize,
    /// When the latest of them were sent.
    sent_at: VecDeque<Instant>,
    acked_bytes: u64,
    /// The shortest on this link.
    round_trip: Option<Duration>,
    window: Window,
    sent: u64,
    received: u64,
    link: Option<Link>,
    direct: Option<Link>,
    /// The messages before this sequence number must pass the agents.
    supervised_until: u64,
    /// Bytes and frames received since the last acknowledgement.
    unanswered: (usize, usize),
    reports: Vec<String>,
}

impl From<Backlog> for Stream {
    fn from(backlog: Backlog) -> Self {
        Self {
            unacked_bytes: backlog.unacked.iter().map(|one| one.bytes().len()).sum(),
            unacked: backlog.unacked.into_iter().map(Arc::new).collect(),
            sent: backlog.sent,
            received: backlog.received,
            supervised_until: backlog.sent,
            ..Self::default()
        }
    }
}

impl Stream {
    /// Returns its state.
    pub fn backlog(&self) -> Backlog {
        Backlog {
            unacked: self.unacked.iter().map(|one| Frame::clone(one)).collect(),
            sent: self.sent,
            received: self.received,
        }
    }

    /// Receives the other end's `backlog` as if it had come over the link, which may bring it again.
    pub(crate) fn feed(&mut self, backlog: &Backlog) -> Vec<Incoming> {
        let frames = backlog.unacked.iter();
        frames.filter_map(|frame| self.accept(frame)).collect()
    }

    /// Returns the message in a frame, if it is the next. One of a later version is skipped.
    fn accept(&mut self, frame: &Frame) -> Option<Incoming> {
        (frame.sequence() == self.received).then(|| self.received += 1)?;
        message_of(frame).map(|(message, data)| Incoming::Message(message, data))
    }

    /// Replaces the link.
    pub fn attach(&mut self, socket: OwnedFd) {
        if let Some(direct) = self.direct.take() {
            direct.close();
        }
        self.link = Link::new(socket).ok();
        // Those frames have waited for it.
        self.sent_at.clear();
        self.round_trip = None;
        self.transmit();
        self.acknowledge();
        for text in self.reports.clone() {
            self.notify(&Notice::Failed(text));
        }
    }

    /// Adds a direct link, which lasts no longer than the link.
    pub fn attach_direct(&mut self, socket: OwnedFd) {
        self.close_direct();
        self.direct = self.link.as_ref().and_then(|_| Link::new(socket).ok());
        if let Some(direct) = &mut self.direct {
            direct.push(Frame::new(Kind::Ack, self.received, &(), &[]));
        }
    }

    /// Has the agents carry what the direct link may have lost.
    fn close_direct(&mut self) {
        if let Some(direct) = self.direct.take() {
            direct.close();
            self.transmit();
            self.acknowledge();
        }
    }

    /// Queues the new messages, and returns the link that has them.
    fn transmit(&mut self) -> Option<&mut Link> {
        let oldest = self.unacked.front().map_or(self.sent, |one| one.sequence());
        let direct = self
            .direct
            .as_mut()
            .filter(|own| own.is_heard && oldest >= self.supervised_until);
        let link = direct.or(self.link.as_mut())?;
        link.catch_up(&self.unacked);
        Some(link)
    }

    /// Returns whether it has a link.
    pub fn is_linked(&self) -> bool {
        self.link.is_some()
    }

    /// Returns whether the other end keeps up.
    pub(crate) fn has_room(&self) -> bool {
        let size = self.window.size(MIN_WINDOW);
        (self.unacked_bytes as u64) < size
            && (self.unacked.len() as u64) < WINDOW_FRAMES * size / MIN_WINDOW
    }

    /// Returns the time from a message to its acknowledgement without any queue, once that is known.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.round_trip
    }

    pub(crate) fn send(&mut self, message: &Message) {
        self.send_as(Kind::Message, message, &[]);
    }

    /// Returns the sequence number of the next message.
    pub fn next_sequence(&self) -> u64 {
        self.sent
    }

    /// Returns whether the other end has acknowledged a message that was sent.
    pub fn is_acknowledged(&self, sequence: u64) -> bool {
        self.unacked
            .front()
            .is_none_or(|oldest| sequence < oldest.sequence())
    }

    /// Sends a message with data.
    pub fn send_with(&mut self, message: &Message, data: &[u8]) {
        self.send_as(Kind::Message, message, data);
    }

    /// Returns how many bytes the other end has yet to acknowledge.
    pub fn unacknowledged(&self) -> usize {
        self.unacked_bytes
    }

    pub(crate) fn send_as(&mut self, kind: Kind, message: &Message, data: &[u8]) {
        let frame = Arc::new(Frame::new(kind, self.sent, message, data));
        self.sent += 1;
        self.unacked_bytes += frame.bytes().len();
        self.unacked.push_back(frame);
        self.sent_at.push_back(Instant::now());
        if kind != Kind::Message || !matches!(message, Message::Channel(..) | Message::File) {
            self.supervised_until = self.sent;
        }
        self.transmit();
    }

    /// Sends [`Notice::Done`] behind an acknowledgement of all messages, which a direct link could bring too late.
    pub fn finish(&mut self) {
        let frame = Frame::new(Kind::Ack, self.received, &(), &[]);
        if let Some(link) = self.catch_up() {
            link.push(frame);
        }
        self.notify(&Notice::Done);
    }

    /// Sends a notice, if there is a link.
    pub fn notify(&mut self, notice: &Notice) {
        if let Some(link) = self.catch_up() {
            link.push(Frame::of(notice));
        }
    }

    /// Tells the users of a failure. Each new link repeats it, because a notice can be lost.
    pub fn report(&mut self, text: &str) {
        if self.reports.len() < MAX_REPORTS && self.reports.iter().all(|known| known != text) {
            self.reports.push(text.to_owned());
            self.notify(&Notice::Failed(text.to_owned()));
        }
    }

    #[cfg(test)]
    pub(crate) fn reports(&self) -> &[String] {
        &self.reports
    }

    /// Forgets the unacknowledged messages. Only the present link still carries them.
    pub fn abandon(&mut self) {
        self.catch_up();
        self.unacked.clear();
        self.sent_at.clear();
        self.unacked_bytes = 0;
    }

    /// Gives the agents all that is unacknowledged, and returns their link.
    fn catch_up(&mut self) -> Option<&mut Link> {
        let link = self.link.as_mut()?;
        link.catch_up(&self.unacked);
        Some(link)
    }

    fn acknowledge(&mut self) {
        let frame = Frame::new(Kind::Ack, self.received, &(), &[]);
        self.unanswered = (0, 0);
        if let Some(link) = self.transmit() {
            link.push(frame);
        }
    }

    /// Returns what to wait for.
    pub fn entries(&self) -> [libc::pollfd; 2] {
        [&self.link, &self.direct].map(|link| Link::entry(link.as_ref()))
    }

    /// Returns whether, by the polled [`Self::entries`], there is something to [receive](Self::receive).
    pub fn has_input(entries: &[libc::pollfd]) -> bool {
        entries
            .iter()
            .any(|entry| entry.revents & !libc::POLLOUT != 0)
    }

    /// Returns whether frames wait for a link to take them.
    pub fn has_output(&self) -> bool {
        self.entries()
            .iter()
            .any(|entry| entry.events & libc::POLLOUT != 0)
    }

    /// Writes as much as the links take.
    pub fn flush(&mut self) {
        if self.direct.as_mut().is_some_and(|own| own.flush().is_err()) {
            self.close_direct();
        }
        if let Some(link) = &mut self.link {
            link.flush().unwrap_or_else(|_| link.close_output());
        }
    }

    /// Writes everything, unless the link takes nothing for a second. For the last words before a stop or an exit.
    pub fn flush_all(&mut self) {
        self.catch_up();
        loop {
            self.flush();
            let mut entry = [Link::entry(self.link.as_ref())];
            entry[0].events &= libc::POLLOUT;
            if entry[0].events == 0 {
                return;
            }
            let waited = pmig_sys::job::poll(&mut entry, Some(Duration::from_secs(1)));
            if waited.is_err() || entry[0].revents == 0 {
                return;
            }
        }
    }

    /// Reads from the links. One that fails or breaks the protocol is dropped.
    pub fn receive(&mut self) -> Vec<Incoming> {
        let mut all = Vec::new();
        self.read_direct(&mut all);
        if let Some(mut link) = self.link.take() {
            let read = link.read(|frame| {
                // An agent's notice of the other end's death follows the data that has arrived.
                if frame.kind() == Kind::Notice {
                    (0..MAX_DRAINING_READS).all(|_| self.read_direct(&mut all));
                }
                self.take(&frame, &mut all)
            });
            self.link = read.is_ok().then_some(link);
        }
        if self.link.is_none() || self.direct.as_ref().is_some_and(|own| own.is_over) {
            self.close_direct();
        }
        if self.unanswered.0 >= ACK_BYTES || self.unanswered.1 >= ACK_FRAMES {
            self.acknowledge();
        }
        all
    }

    /// Returns whether more may be waiting.
    fn read_direct(&mut self, all: &mut Vec<Incoming>) -> bool {
        let Some(mut direct) = self.direct.take_if(|own| !own.is_over) else {
            return false;
        };
        let read = direct.read(|frame| match frame.kind() {
            Kind::Ack | Kind::Message => self.take(&frame, all),
            _ => Err(io::ErrorKind::InvalidData.into()),
        });
        direct.is_over = read.is_err();
        self.direct = Some(direct);
        matches!(read, Ok(true))
    }

    fn take(&mut self, frame: &Frame, all: &mut Vec<Incoming>) -> io::Result<()> {
        match frame.kind() {
            Kind::Ping => {}
            Kind::Ack => self.forget(frame.sequence()),
            Kind::Notice => all.extend(frame.notice().map(Incoming::Notice)),
            _ if frame.sequence() > self.received => return Err(io::ErrorKind::InvalidData.into()),
            _ => {
                self.unanswered.0 += frame.bytes().len();
                self.unanswered.1 += 1;
                all.extend(self.accept(frame));
            }
        }
        Ok(())
    }

    /// Forgets the messages before `sequence`.
    fn forget(&mut self, sequence: u64) {
        while let Some(frame) = self.unacked.front().filter(|one| one.sequence() < sequence) {
            self.unacked_bytes -= frame.bytes().len();
            self.acked_bytes += frame.bytes().len() as u64;
            self.unacked.pop_front();
        }
        let (now, acked) = (
            Instant::now(),
            self.sent_at.len().saturating_sub(self.unacked.len()),
        );
        // The last of them has caused the acknowledgement.
        if let Some(sample) = self.sent_at.drain(..acked).next_back().map(|at| now - at) {
            let least = self.round_trip.map_or(sample, |known| known.min(sample));
            self.round_trip = Some(least);
            self.window.advance(self.acked_bytes, least, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::data;
    use std::io::Read;
    use std::io::Write;
    use std::os::unix::net::UnixStream;

    /// Returns a stream, and the other ends of its link and of its direct link.
    fn with_direct_link() -> io::Result<(Stream, UnixStream, UnixStream)> {
        let (mut stream, (link, agent), (direct, peer)) =
            (Stream::default(), UnixStream::pair()?, UnixStream::pair()?);
        stream.attach(link.into());
        stream.attach_direct(direct.into());
        agent.set_nonblocking(true)?;
        peer.set_nonblocking(true)?;
        Ok((stream, agent, peer))
    }

    fn deliver(
        stream: &mut Stream,
        mut on: &UnixStream,
        frame: &Frame,
    ) -> io::Result<Vec<Incoming>> {
        on.write_all(frame.bytes())?;
        Ok(stream.receive())
    }

    fn ack(sequence: u64) -> Frame {
        Frame::new(Kind::Ack, sequence, &(), &[])
    }

    /// Returns the kinds and sequence numbers of what a stream has for one link, without acknowledgements.
    fn sent(stream: &mut Stream, mut on: &UnixStream) -> Vec<(Kind, u64)> {
        stream.flush();
        let frames = std::iter::from_fn(|| Frame::read(&mut on).ok());
        let all = frames.map(|frame| (frame.kind(), frame.sequence()));
        all.filter(|(kind, _)| *kind != Kind::Ack).collect()
    }

    #[test]
    fn only_data_bypasses_the_agents_and_only_if_the_other_end_has_answered() -> io::Result<()> {
        let (mut stream, agent, peer) = with_direct_link()?;
        stream.send(&Message::File);
        assert_eq!(sent(&mut stream, &agent), [(Kind::Message, 0)]);
        deliver(&mut stream, &peer, &ack(1))?;
        stream.send(&Message::File);
        assert_eq!(sent(&mut stream, &agent), []);
        stream.send_as(Kind::Fatal, &Message::File, &[]);
        stream.send(&Message::File);
        assert_eq!(sent(&mut stream, &peer), [(Kind::Message, 1)]);
        assert_eq!(
            sent(&mut stream, &agent),
            [(Kind::Message, 1), (Kind::Fatal, 2), (Kind::Message, 3)]
        );
        deliver(&mut stream, &agent, &ack(3))?;
        stream.send(&Message::File);
        stream.notify(&Notice::Done);
        assert_eq!(
            sent(&mut stream, &peer),
            [(Kind::Message, 3), (Kind::Message, 4)]
        );
        assert_eq!(
            sent(&mut stream, &agent),
            [(Kind::Message, 4), (Kind::Notice, 0)]
        );
        Ok(())
    }

    #[test]
    fn the_last_word_follows_the_data_of_the_direct_link() -> io::Result<()> {
        let (mut stream, agent, peer) = with_direct_link()?;
        let message = |sequence| Frame::new(Kind::Message, sequence, &Message::File, &data(60_000));
        (0..3).try_for_each(|sequence| (&peer).write_all(message(sequence).bytes()))?;
        let arrived = deliver(&mut stream, &agent, &Frame::of(&Notice::Severed))?;
        assert_eq!(
            arrived.get(3..),
            Some(&[Incoming::Notice(Notice::Severed)][..])
        );
        stream.send(&Message::File);
        stream.abandon();
        stream.notify(&Notice::Done);
        assert_eq!(
            sent(&mut stream, &agent),
            [(Kind::Message, 0), (Kind::Notice, 0)]
        );
        Ok(())
    }

    #[test]
    fn a_notice_ends_the_direct_link_and_the_agents_get_what_it_had() -> io::Result<()> {
        let (mut stream, agent, peer) = with_direct_link()?;
        deliver(&mut stream, &peer, &ack(0))?;
        stream.send(&Message::File);
        assert_eq!(sent(&mut stream, &peer), [(Kind::Message, 0)]);
        assert_eq!(
            deliver(&mut stream, &peer, &Frame::of(&Notice::Severed))?,
            []
        );
        assert_eq!(sent(&mut stream, &agent), [(Kind::Message, 0)]);
        assert_eq!((&peer).read(&mut [0])?, 0);
        Ok(())
    }

    #[test]
    fn a_failure_without_a_link_is_told_on_the_next() -> io::Result<()> {
        let (mut stream, mut agent) = (Stream::default(), Stream::default());
        let (one, other) = UnixStream::pair()?;
        stream.report("lost");
        stream.report("lost");
        stream.attach(one.into());
        agent.attach(other.into());
        stream.flush();
        let told = Incoming::Notice(Notice::Failed("lost".to_owned()));
        assert_eq!(agent.receive(), [told]);
        Ok(())
    }

    #[test]
    fn nothing_follows_a_frame_whose_write_has_failed() -> io::Result<()> {
        let (mut stream, (own, mut agent)) = (Stream::default(), UnixStream::pair()?);
        agent.set_nonblocking(true)?;
        stream.attach(own.into());
        stream.send_with(&Message::File, &data(4 << 20));
        stream.flush();
        let partial = io::copy(&mut agent, &mut io::sink()).expect_err("no end yet");
        assert_eq!(partial.kind(), io::ErrorKind::WouldBlock);

        // As after `ENOBUFS`: the agent lives, and reconnects at end of file.
        stream.link.as_mut().expect("a link").close_output();
        stream.send(&Message::Finished);
        stream.flush();
        assert_eq!(agent.read(&mut [0])?, 0);
        Ok(())
    }
}
