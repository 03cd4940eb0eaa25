// SPDX-License-Identifier: GPL-2.0
//! What the trees of a sender share: the stream, and the state of the round.

use crate::control::Control;
use crate::digest::HashKey;
use crate::error::Error;
use crate::error::Result;
use crate::report::Round;
use crate::tracking::fanotify::NodeId;
use crate::wire::Change;
use crate::wire::Channel;
use crate::wire::Reply;
use crate::wire::Request;
use std::sync::Arc;
use std::time::Instant;

const POLL_BYTES: u64 = 64 << 20;

pub(super) struct Session<'a> {
    pub(super) channel: Channel<'a>,
    pub(super) control: Arc<Control>,
    pub(super) key: HashKey,
    pub(super) round: Round,
    pub(super) is_last_round: bool,
    /// Whether the receiver has returned. Requests are then only counted.
    pub(super) is_complete: bool,
    /// The tree and the directory of the latest `Enter`.
    pub(super) entered: Option<(usize, NodeId)>,
    /// What the receiver has reported, by tree and node.
    pub(super) replica_changes: Vec<(u32, NodeId, Change)>,
    throttled_until: Instant,
    unpolled_bytes: u64,
    is_answer_due: bool,
}

impl<'a> Session<'a> {
    pub(super) fn new(channel: Channel<'a>, control: Arc<Control>, key: HashKey) -> Self {
        Self {
            channel,
            control,
            key,
            round: Round::default(),
            is_last_round: false,
            is_complete: false,
            entered: None,
            replica_changes: Vec::new(),
            throttled_until: Instant::now(),
            unpolled_bytes: 0,
            is_answer_due: false,
        }
    }

    pub(super) fn send(&mut self, request: &Request, payload: &[u8]) -> Result<()> {
        if self.is_complete {
            self.channel.traffic += 1;
            return Ok(());
        }
        let before = self.channel.traffic;
        self.channel.send(request, payload)?;
        let bytes = self.channel.traffic - before;
        self.control.add_sent(bytes);
        if self.is_last_round {
            return Ok(());
        }
        self.unpolled_bytes += bytes;
        if self.unpolled_bytes >= POLL_BYTES {
            self.ask(&Request::Poll)?;
        }
        self.control.throttle(&mut self.throttled_until, bytes)
    }

    /// Makes a round trip.
    pub(super) fn call(&mut self, request: &Request) -> Result<()> {
        self.ask(request)?;
        self.await_answer()
    }

    /// Sends a request, and reads the answer to the previous one.
    fn ask(&mut self, request: &Request) -> Result<()> {
        self.send_now(request)?;
        self.await_answer()?;
        (self.is_answer_due, self.unpolled_bytes) = (true, 0);
        Ok(())
    }

    fn await_answer(&mut self) -> Result<()> {
        while self.is_answer_due {
            match self.receive()?.0 {
                Reply::Done => self.is_answer_due = false,
                Reply::Changed { tree, node, change } => {
                    self.replica_changes.push((tree, node, change))
                }
                _ => return Err(Error::protocol("expected Done")),
            }
        }
        Ok(())
    }

    pub(super) fn send_now(&mut self, request: &Request) -> Result<()> {
        self.channel.send(request, &[])?;
        self.channel.flush()
    }

    pub(super) fn receive(&mut self) -> Result<(Reply, &[u8])> {
        self.control.check()?;
        match self.channel.receive()? {
            (Reply::Failed(failure), _) => Err(failure.into()),
            frame => Ok(frame),
        }
    }

    /// Ends the receiver after `error`, and returns the error for the caller.
    pub(super) fn abort(&mut self, error: Error) -> Error {
        if let Error::Stream(_) = error {
            return self.control.check().err().unwrap_or(error);
        }
        // If this fails, so does the receiver's stream.
        let _ = self.send_now(&Request::Abort);
        error
    }
}
