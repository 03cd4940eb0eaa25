// SPDX-License-Identifier: GPL-2.0
//! The control connection of a migration after the handshake. It delivers messages in order, and its heartbeats detect
//! a lost peer within seconds even while nobody reads.

use crate::cancel::Cancel;
use crate::transport::Connection;
use pmig_proto::write_body;
use pmig_proto::Body;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Frame;
use pmig_proto::FrameError;
use pmig_proto::Ping;
use pmig_sys::sync::lock;
use pmig_wire::message::MessageKind;
use pmig_wire::message::MAX_BODY;
use std::io;
use std::io::BufReader;
use std::sync::mpsc::sync_channel;
use std::sync::mpsc::Receiver;
use std::sync::mpsc::RecvTimeoutError;
use std::sync::mpsc::SyncSender;
use std::sync::Arc;
use std::sync::Condvar;
use std::sync::Mutex;
use std::sync::PoisonError;
use std::thread;
use std::time::Duration;
use std::time::Instant;

/// Capacity of the receive queue. When it is full, the peer blocks.
const INBOX: usize = 8;
/// How often a blocked receiver checks for cancellation.
const CANCEL_POLL: Duration = Duration::from_millis(25);

/// The heartbeat settings of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkOptions {
    /// The interval between heartbeats.
    pub ping: Duration,
    /// A peer that is silent for this long is considered lost.
    pub silence: Duration,
}

impl Default for LinkOptions {
    fn default() -> Self {
        Self {
            ping: Duration::from_secs(1),
            silence: Duration::from_secs(5),
        }
    }
}

/// A connection with a reader thread and a heartbeat thread. Dropping it closes the connection.
#[derive(Debug)]
pub struct Link {
    writer: Arc<Mutex<Box<dyn Connection>>>,
    handle: Box<dyn Connection>,
    inbox: Receiver<Result<Frame, FrameError>>,
    closed: Arc<Closed>,
    cancel: Cancel,
}

/// Tells the heartbeat thread to stop.
#[derive(Debug, Default)]
struct Closed {
    flag: Mutex<bool>,
    signal: Condvar,
}

impl Link {
    /// Starts the threads on `connection`. Trips `cancel` when the peer is lost.
    pub fn start(
        connection: Box<dyn Connection>,
        options: LinkOptions,
        cancel: Cancel,
    ) -> io::Result<Self> {
        // The heartbeats decide, or `TCP_USER_TIMEOUT` would cut a longer silence short.
        connection.wait_for_ever()?;
        connection.set_read_timeout(Some(options.silence))?;
        connection.set_write_timeout(Some(options.silence))?;
        let reader = connection.try_clone()?;
        let handle = connection.try_clone()?;
        let writer = Arc::new(Mutex::new(connection));
        let closed = Arc::new(Closed::default());
        let (sender, inbox) = sync_channel(INBOX);
        // Created before the threads, so that its drop stops them if a later step fails.
        let link = Self {
            writer: writer.clone(),
            handle,
            inbox,
            closed: closed.clone(),
            cancel: cancel.clone(),
        };
        thread::Builder::new()
            .name("link-read".into())
            .spawn(move || read_all(reader, &sender, &cancel))?;
        thread::Builder::new()
            .name("link-ping".into())
            .spawn(move || ping_until(&closed, &writer, options.ping))?;
        Ok(link)
    }

    /// Returns the peer's host.
    pub fn peer(&self) -> String {
        self.handle.peer()
    }

    /// Returns the node name in the peer's certificate, if it has one.
    pub fn node(&self) -> Option<String> {
        Some(self.handle.identity()).filter(|name| *name != self.peer())
    }

    /// Sends a message.
    pub fn send<T: Body>(&self, body: &T) -> Result<(), Failure> {
        Ok(write_body(lock(&self.writer).as_mut(), body)?)
    }

    /// Sends a record stream of any length.
    pub fn send_records(&self, records: &[u8]) -> Result<(), Failure> {
        for piece in records.chunks(MAX_BODY as usize).chain([&[][..]]) {
            let frame = Frame {
                kind: MessageKind::Records,
                body: piece.to_vec(),
            };
            frame.write(lock(&self.writer).as_mut())?;
        }
        Ok(())
    }

    /// Waits for a message, which must be a `T`. Fails when `limit` has passed, the peer is lost or the migration is
    /// cancelled.
    pub fn receive<T: Body>(&self, limit: Duration) -> Result<T, Failure> {
        Ok(self.frame(limit, true)?.parse()?)
    }

    /// Like [`Self::receive`], but ignores cancellation: for use after the commit point.
    pub fn receive_sealed<T: Body>(&self, limit: Duration) -> Result<T, Failure> {
        Ok(self.frame(limit, false)?.parse()?)
    }

    /// Like [`Self::receive`], for a message of any kind.
    pub fn receive_frame(&self, limit: Duration) -> Result<Frame, Failure> {
        self.frame(limit, true)
    }

    /// Like [`Self::receive_sealed`], for a message of any kind.
    pub fn receive_sealed_frame(&self, limit: Duration) -> Result<Frame, Failure> {
        self.frame(limit, false)
    }

    /// Receives a record stream of the announced `length`, which must not exceed `limit`.
    pub fn receive_records(
        &self,
        length: u64,
        limit: u64,
        time: Duration,
    ) -> Result<Vec<u8>, Failure> {
        if length > limit {
            let message = format!("the peer announced {length} bytes of records, more than the {limit} that are allowed");
            return Err(Failure::new(FailureCode::ProtocolError, message));
        }
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        // Grows with what arrives, not with what was announced.
        let mut records = Vec::new();
        loop {
            let frame = self.frame(time, true)?;
            if frame.kind != MessageKind::Records {
                // Fails with the peer's abort reason, or because the message is unexpected.
                frame.parse::<Ping>()?;
            }
            if frame.body.is_empty() {
                break;
            }
            if records.len().saturating_add(frame.body.len()) > length {
                return Err(Failure::new(
                    FailureCode::ProtocolError,
                    "the peer sent more records than it announced",
                ));
            }
            records.extend_from_slice(&frame.body);
        }
        if records.len() == length {
            Ok(records)
        } else {
            Err(Failure::new(
                FailureCode::ProtocolError,
                "the peer sent fewer records than it announced",
            ))
        }
    }

    /// Shuts the connection down in both directions.
    pub fn close(&self) {
        self.handle.shutdown();
    }

    /// Waits at most `limit` for the peer to close the connection.
    pub fn wait_for_end(&self, limit: Duration) {
        let begin = Instant::now();
        while limit
            .checked_sub(begin.elapsed())
            .is_some_and(|left| self.frame(left, false).is_ok())
        {}
    }

    fn frame(&self, limit: Duration, cancellable: bool) -> Result<Frame, Failure> {
        let begin = Instant::now();
        loop {
            match self.inbox.recv_timeout(CANCEL_POLL.min(limit)) {
                Ok(Ok(frame)) => return Ok(frame),
                Ok(Err(error)) => return Err(error.into()),
                Err(RecvTimeoutError::Disconnected) => return Err(FrameError::Closed.into()),
                Err(RecvTimeoutError::Timeout) => {}
            }
            if cancellable {
                self.cancel.check()?;
            }
            if begin.elapsed() >= limit {
                let message = format!("the peer did not answer within {} s", limit.as_secs_f32());
                return Err(Failure::new(FailureCode::Timeout, message));
            }
        }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        *lock(&self.closed.flag) = true;
        self.closed.signal.notify_all();
        self.handle.shutdown();
    }
}

fn read_all(
    connection: Box<dyn Connection>,
    inbox: &SyncSender<Result<Frame, FrameError>>,
    cancel: &Cancel,
) {
    let mut connection = BufReader::new(connection);
    loop {
        let result = Frame::read(&mut connection);
        if result
            .as_ref()
            .is_ok_and(|frame| frame.kind == MessageKind::Ping)
        {
            continue;
        }
        let failure = match &result {
            Ok(frame) if frame.kind == MessageKind::Abort => {
                frame.parse::<Ping>().err().map(Failure::from)
            }
            Ok(_) => None,
            Err(error) => Some(Failure::from(error)),
        };
        let is_over = result.is_err();
        // Queue the message before tripping `cancel`, so that a blocked receiver gets the peer's own reason.
        let nobody_listens = inbox.send(result).is_err();
        if let Some(failure) = failure {
            cancel.trip(failure);
        }
        if is_over || nobody_listens {
            return;
        }
    }
}

fn ping_until(closed: &Closed, writer: &Mutex<Box<dyn Connection>>, interval: Duration) {
    let mut flag = lock(&closed.flag);
    while !*flag {
        let (next, wait) = closed
            .signal
            .wait_timeout(flag, interval)
            .unwrap_or_else(PoisonError::into_inner);
        flag = next;
        if !*flag && wait.timed_out() {
            drop(flag);
            // The reader thread reports a broken connection.
            if write_body(lock(writer).as_mut(), &Ping).is_err() {
                return;
            }
            flag = lock(&closed.flag);
        }
    }
}
