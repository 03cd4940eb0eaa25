// SPDX-License-Identifier: GPL-2.0
//! Copies frames between a local deputy or proxy and the agent of the other host.
//!
//! A thread of its own copies what arrives. The owner's thread copies what leaves, and sees it first.

use pmig_relay::poll;
use pmig_sys::deadline::Deadline;
use std::io;
use std::io::BufReader;
use std::io::Read;
use std::io::Write;
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::os::unix::net::UnixStream;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering;
use std::sync::mpsc;
use std::sync::mpsc::Receiver;
use std::sync::mpsc::SyncSender;
use std::sync::Arc;
use std::thread;
use std::time::Duration;
use std::time::Instant;

use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::SndBufForce;
use pmig_net::transport::Connection;
use pmig_relay::frame::Frame;
use pmig_relay::frame::Kind;
use pmig_relay::frame::Notice;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Order;
use pmig_sys::net;

/// After this much silence a keepalive is sent, and after this much the connection counts as lost.
const PING_INTERVAL: Duration = Duration::from_secs(2);
const SILENCE_LIMIT: Duration = Duration::from_secs(10);
/// How much is read at once.
const READ_BYTES: usize = 256 << 10;
/// Room for all that can be unacknowledged, so that a stopped deputy does not hold up the frame that wakes it.
const LOCAL_BUFFER: usize = 32 << 20;
/// More failures than a relay reports.
const MAX_FAILURES: usize = 32;

/// What the receiving thread has seen.
#[derive(Debug, Default)]
struct Heard {
    /// A frame for which a stopped deputy must be continued.
    wake: AtomicBool,
    /// The other end's last word.
    end: AtomicBool,
    is_lost: AtomicBool,

    /// Frames and bytes, in both directions.
    traffic: [AtomicU64; 2],
}

impl Heard {
    fn count(&self, frame: &Frame) {
        self.traffic[0].fetch_add(1, Ordering::Relaxed);
        self.traffic[1].fetch_add(frame.bytes().len() as u64, Ordering::Relaxed);
    }
}

/// One link of a relay. Dropping it ends the link.
#[derive(Debug)]
pub(super) struct Carrier {
    connection: Box<dyn Connection>,
    local: UnixStream,
    /// Read from the local end, but not a whole frame yet.
    input: Vec<u8>,
    buffer: Vec<u8>,
    is_local_closed: bool,
    sent_at: Instant,
    heard: Arc<Heard>,
    failures: Receiver<String>,
}

fn is_last_word(frame: &Frame) -> bool {
    matches!(
        frame.notice(),
        Some(Notice::Done | Notice::Severed | Notice::Lost)
    )
}

fn set_timeouts(connection: &dyn Connection) -> io::Result<()> {
    connection.set_read_timeout(Some(SILENCE_LIMIT))?;
    connection.set_write_timeout(Some(SILENCE_LIMIT))
}

/// Tells a caller why it gets no link, and keeps it for a while: it would call again at once. Returns whether it has said
/// its last word.
pub(super) fn turn_away(mut connection: Box<dyn Connection>, notice: &Notice) -> io::Result<bool> {
    set_timeouts(connection.as_ref())?;
    connection.write_all(Frame::of(notice).bytes())?;
    let (deadline, mut input) = (Deadline::after(PING_INTERVAL), BufReader::new(connection));
    while !deadline.has_passed() {
        if is_last_word(&Frame::read(&mut input)?) {
            return input
                .get_mut()
                .write_all(Frame::of(&Notice::Done).bytes())
                .map(|()| true);
        }
    }
    Ok(false)
}

/// Sends the last word of a local end that is gone, and waits for that of the other.
pub(super) fn part(mut connection: Box<dyn Connection>, notice: &Notice) -> io::Result<()> {
    set_timeouts(connection.as_ref())?;
    connection.write_all(Frame::of(notice).bytes())?;
    let deadline = Deadline::after(SILENCE_LIMIT);
    let mut input = BufReader::new(connection);
    while !is_last_word(&Frame::read(&mut input)?) {
        if deadline.has_passed() {
            return Err(io::ErrorKind::TimedOut.into());
        }
    }
    input.get_mut().write_all(Frame::of(&Notice::Done).bytes())
}

impl Carrier {
    /// Links the deputy or proxy behind `mailbox` to `connection`, with `order`.
    pub(super) fn start(
        connection: Box<dyn Connection>,
        mailbox: BorrowedFd<'_>,
        order: &Order,
    ) -> io::Result<Self> {
        set_timeouts(connection.as_ref())?;
        let (local, theirs) = UnixStream::pair()?;
        setsockopt(&local, SndBufForce, &LOCAL_BUFFER)?;
        mailbox::send(mailbox, order, &[theirs.as_fd()])?;
        let heard = Arc::new(Heard::default());
        let (from, to, seen) = (connection.try_clone()?, local.try_clone()?, heard.clone());
        let thread = thread::Builder::new().name("tie input".into());
        let (sender, failures) = mpsc::sync_channel(MAX_FAILURES);
        thread.spawn(move || receive(from, to, &seen, &sender))?;
        Ok(Self {
            connection,
            local,
            input: Vec::new(),
            buffer: vec![0; READ_BYTES],
            is_local_closed: false,
            sent_at: Instant::now(),
            heard,
            failures,
        })
    }

    /// Waits at most `limit` for frames of the local end, or until `other` is readable.
    pub(super) fn read(
        &mut self,
        other: BorrowedFd<'_>,
        limit: Duration,
    ) -> io::Result<Vec<Frame>> {
        if self.sent_at.elapsed() >= PING_INTERVAL {
            self.send(&[Frame::ping()]);
        }
        if self.is_local_closed {
            poll::wait(&[other], limit)?;
            return Ok(Vec::new());
        }
        if !poll::wait(&[self.local.as_fd(), other], limit)? {
            return Ok(Vec::new());
        }
        // A peer that closes with input unread causes `ECONNRESET`.
        let count = self.local.read(&mut self.buffer).unwrap_or(0);
        self.input.extend_from_slice(&self.buffer[..count]);
        self.is_local_closed = count == 0;
        let (mut frames, mut rest) = (Vec::new(), self.input.as_slice());
        while let Some((frame, more)) = Frame::split(rest)? {
            self.heard.count(&frame);
            frames.push(frame);
            rest = more;
        }
        self.input.drain(..self.input.len() - rest.len());
        Ok(frames)
    }

    /// Sends frames to the other agent. A failure ends the link.
    pub(super) fn send(&mut self, frames: &[Frame]) {
        if frames.is_empty() {
            return;
        }
        let bytes: Vec<&[u8]> = frames.iter().map(Frame::bytes).collect();
        if self.connection.write_all(&bytes.concat()).is_err() {
            self.connection.shutdown();
        }
        self.sent_at = Instant::now();
    }

    /// Returns whether the local end has closed the link, and all that it wrote has been read.
    pub(super) fn is_local_closed(&self) -> bool {
        self.is_local_closed
    }

    /// Returns the frames and bytes since the last call.
    pub(super) fn take_traffic(&self) -> [u64; 2] {
        self.heard
            .traffic
            .each_ref()
            .map(|count| count.swap(0, Ordering::Relaxed))
    }

    /// Returns the failures that the other host has told since the last call.
    pub(super) fn take_failures(&self) -> impl Iterator<Item = String> + '_ {
        let all = self.failures.try_iter();
        all.map(|text| format!("on the other host, {text}"))
    }

    pub(super) fn is_lost(&self) -> bool {
        self.heard.is_lost.load(Ordering::Acquire)
    }

    /// Returns whether the other end needs this one no more.
    pub(super) fn has_heard_end(&self) -> bool {
        self.heard.end.load(Ordering::Acquire)
    }

    /// Returns whether the local end has yet to read what has arrived.
    pub(super) fn has_unread(&self) -> bool {
        net::unread_by_peer(self.local.as_fd()).is_ok_and(|bytes| bytes != 0)
    }

    /// Returns whether a frame that wakes a stopped deputy may be unread.
    pub(super) fn needs_wake(&self) -> bool {
        let wake = &self.heard.wake;
        let needs = wake.swap(false, Ordering::AcqRel) && self.has_unread();
        wake.fetch_or(needs, Ordering::AcqRel);
        needs
    }
}

impl Drop for Carrier {
    fn drop(&mut self) {
        self.connection.shutdown();
        // It fails only if the local end has closed it.
        let _ = self.local.shutdown(Shutdown::Both);
    }
}

fn receive(
    connection: Box<dyn Connection>,
    mut local: UnixStream,
    heard: &Heard,
    failures: &SyncSender<String>,
) {
    let mut input = BufReader::with_capacity(READ_BYTES, connection);
    while let Ok(frame) = Frame::read(&mut input) {
        if frame.kind() == Kind::Ping {
            continue;
        }
        // The owner notices a local end that is gone, and still needs the other's last word.
        let _ = local.write_all(frame.bytes());
        heard.count(&frame);
        if let Some(Notice::Failed(text)) = frame.notice() {
            // Only a peer that floods fills the queue.
            let _ = failures.try_send(text);
        }
        let is_last = is_last_word(&frame);
        if is_last || frame.kind() == Kind::Wake {
            heard.wake.store(true, Ordering::Release);
        }
        heard.end.fetch_or(is_last, Ordering::AcqRel);
    }
    heard.is_lost.store(true, Ordering::Release);
    input.get_ref().shutdown();
}
