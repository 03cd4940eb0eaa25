// SPDX-License-Identifier: GPL-2.0
//! A reliable, ordered stream of messages over links that come and go.
//!
//! Messages are numbered and kept until they are acknowledged. A new link starts with all of those, and the receiver
//! drops the ones that it has. So there is no handshake, which a stopped deputy could not answer.

use crate::frame::Frame;
use crate::frame::Kind;
use crate::frame::Notice;
use crate::mailbox;
use crate::message::Message;
use serde::Deserialize;
use serde::Serialize;
use std::collections::VecDeque;
use std::io;
use std::io::IoSlice;
use std::io::Read;
use std::io::Write;
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

/// No more is read from files or signals while this much is unacknowledged.
const MAX_UNACKED_BYTES: usize = 384 << 10;
const MAX_UNACKED_FRAMES: usize = 1024;
/// An acknowledgement is sent after this much. Less than the above, or the stream would stall.
const ACK_BYTES: usize = 64 << 10;
const ACK_FRAMES: usize = 32;
/// How much is read from the link at once.
const READ_BYTES: usize = 96 << 10;
/// How many frames are written at once.
const WRITE_FRAMES: usize = 16;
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

/// A connection to the local agent.
#[derive(Debug)]
struct Link {
    socket: UnixStream,
    /// The start of an incomplete frame.
    input: Vec<u8>,
    output: VecDeque<Arc<Frame>>,
    /// How much of the first frame of `output` is written.
    written: usize,
    /// Bytes and frames received since the last acknowledgement.
    unanswered: (usize, usize),
}

impl Link {
    /// Gives up writing. What the agent wrote before it closed the link can still be read.
    fn close_output(&mut self) {
        self.output.clear();
        self.written = 0;
        // After `ENOBUFS` a later write could succeed, and would pass for the rest of a partly written frame.
        let _ = self.socket.shutdown(Shutdown::Write);
    }
}

/// One end of the stream.
#[derive(Debug, Default)]
pub struct Stream {
    unacked: VecDeque<Arc<Frame>>,
    unacked_bytes: usize,
    sent: u64,
    received: u64,
    link: Option<Link>,
    reports: Vec<String>,
}

impl From<Backlog> for Stream {
    fn from(backlog: Backlog) -> Self {
        Self {
            unacked_bytes: backlog.unacked.iter().map(|one| one.bytes().len()).sum(),
            unacked: backlog.unacked.into_iter().map(Arc::new).collect(),
            sent: backlog.sent,
            received: backlog.received,
            link: None,
            reports: Vec::new(),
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
        let socket = UnixStream::from(socket);
        self.link = socket.set_nonblocking(true).ok().map(|()| Link {
            socket,
            input: Vec::new(),
            output: self.unacked.clone(),
            written: 0,
            unanswered: (0, 0),
        });
        self.acknowledge();
        for text in self.reports.clone() {
            self.notify(&Notice::Failed(text));
        }
    }

    /// Returns whether it has a link.
    pub fn is_linked(&self) -> bool {
        self.link.is_some()
    }

    /// Returns whether the other end keeps up.
    pub(crate) fn has_room(&self) -> bool {
        self.unacked_bytes < MAX_UNACKED_BYTES && self.unacked.len() < MAX_UNACKED_FRAMES
    }

    pub(crate) fn send(&mut self, message: &Message) {
        self.send_as(Kind::Message, message, &[]);
    }

    pub(crate) fn next_sequence(&self) -> u64 {
        self.sent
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
        self.unacked.push_back(frame.clone());
        self.enqueue(frame);
    }

    /// Sends a notice, if there is a link.
    pub fn notify(&mut self, notice: &Notice) {
        self.enqueue(Arc::new(Frame::of(notice)));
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

    /// Forgets the unacknowledged messages, which nobody will read.
    pub fn abandon(&mut self) {
        self.unacked.clear();
        self.unacked_bytes = 0;
    }

    fn enqueue(&mut self, frame: Arc<Frame>) {
        if let Some(link) = &mut self.link {
            link.output.push_back(frame);
        }
    }

    fn acknowledge(&mut self) {
        self.enqueue(Arc::new(Frame::new(Kind::Ack, self.received, &(), &[])));
    }

    /// Returns what to wait for. Without a link the entry is ignored.
    pub fn entry(&self) -> libc::pollfd {
        match &self.link {
            Some(link) if link.output.is_empty() => {
                mailbox::entry(link.socket.as_fd(), libc::POLLIN)
            }
            Some(link) => mailbox::entry(link.socket.as_fd(), libc::POLLIN | libc::POLLOUT),
            None => libc::pollfd {
                fd: -1,
                events: 0,
                revents: 0,
            },
        }
    }

    /// Writes as much as the link takes.
    pub fn flush(&mut self) {
        let Some(link) = &mut self.link else { return };
        while !link.output.is_empty() {
            // One call wakes the agent once.
            let frames = link.output.iter().take(WRITE_FRAMES);
            let mut parts: Vec<_> = frames.map(|frame| IoSlice::new(frame.bytes())).collect();
            parts[0].advance(link.written);
            match link.socket.write_vectored(&parts) {
                Ok(count) => {
                    link.written += count;
                    while let Some(size) = link
                        .output
                        .front()
                        .map(|frame| frame.bytes().len())
                        .filter(|size| *size <= link.written)
                    {
                        link.output.pop_front();
                        link.written -= size;
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(_) => return link.close_output(),
            }
        }
    }

    /// Writes everything, unless the link takes nothing for a second. For the last words before a stop or an exit.
    pub fn flush_all(&mut self) {
        loop {
            self.flush();
            let mut entry = [self.entry()];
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

    /// Reads from the link. One that fails or breaks the protocol is dropped.
    pub fn receive(&mut self) -> Vec<Incoming> {
        let mut all = Vec::new();
        let Some(mut link) = self.link.take() else {
            return all;
        };
        if self.read(&mut link, &mut all).is_ok() {
            let is_due = link.unanswered.0 >= ACK_BYTES || link.unanswered.1 >= ACK_FRAMES;
            link.unanswered = if is_due { (0, 0) } else { link.unanswered };
            self.link = Some(link);
            if is_due {
                self.acknowledge();
            }
        }
        all
    }

    fn read(&mut self, link: &mut Link, all: &mut Vec<Incoming>) -> io::Result<()> {
        let before = link.input.len();
        link.input.reserve(READ_BYTES);
        // Unlike `read`, this does not zero the buffer first.
        match (&link.socket)
            .take(READ_BYTES as u64)
            .read_to_end(&mut link.input)
        {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            _ if link.input.len() == before => return Err(io::ErrorKind::UnexpectedEof.into()),
            _ => {}
        }
        let mut rest = link.input.as_slice();
        while let Some((frame, more)) = Frame::split(rest)? {
            rest = more;
            match frame.kind() {
                Kind::Ping => {}
                Kind::Ack => self.forget(frame.sequence()),
                Kind::Notice => all.extend(frame.notice().map(Incoming::Notice)),
                _ if frame.sequence() > self.received => {
                    return Err(io::ErrorKind::InvalidData.into())
                }
                _ => {
                    link.unanswered.0 += frame.bytes().len();
                    link.unanswered.1 += 1;
                    all.extend(self.accept(&frame));
                }
            }
        }
        let used = link.input.len() - rest.len();
        link.input.drain(..used);
        Ok(())
    }

    /// Forgets the messages before `sequence`.
    fn forget(&mut self, sequence: u64) {
        while let Some(frame) = self.unacked.front().filter(|one| one.sequence() < sequence) {
            self.unacked_bytes -= frame.bytes().len();
            self.unacked.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::data;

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
