// SPDX-License-Identifier: GPL-2.0
//! Stands in for a server with the module: adds leases on directories to the answers of one without.

use crate::protocol;
use crate::protocol::Epoch;
use crate::protocol::Outcome;
use crate::protocol::Request;
use pmig_relay::frame::Frame;
use pmig_relay::frame::Kind;
use pmig_relay::message::Message;
use std::collections::HashMap;
use std::collections::VecDeque;
use std::ops::Range;

/// Where a frame has its sequence number. Its body follows.
const SEQUENCE: Range<usize> = 8..16;

#[derive(Clone, Debug, Default)]
pub(crate) struct Lessor {
    /// Whether it grants any.
    pub(crate) is_granting: bool,
    /// The client has returned those before.
    pub(crate) epoch: Epoch,
    /// What precedes the answers to these requests.
    leases: HashMap<u64, Outcome>,
    /// The server's sequence number of each message that the client has not acknowledged, and the client's of the first.
    unacknowledged: VecDeque<u64>,
    acknowledged: u64,
    /// The server's number of its next message.
    next: u64,
}

fn file_message(frame: &Frame) -> Option<&[u8]> {
    let (message, rest) = postcard::take_from_bytes(frame.bytes().get(SEQUENCE.end..)?).ok()?;
    (frame.kind() == Kind::Message && matches!(message, Message::File)).then_some(rest)
}

/// Returns the ID of a request of the job's user, the request and its context.
pub(crate) fn request(frame: &Frame) -> Option<(u64, Request, protocol::Context)> {
    let (id, body) = protocol::parse(file_message(frame)?)?;
    Some(match body? {
        (Request::With(context), rest) => (id, postcard::take_from_bytes(rest).ok()?.0, context),
        (request, _) => (id, request, protocol::Context::default()),
    })
}

impl Lessor {
    /// Returns what the server gets for a frame of the client.
    pub(crate) fn pass_request(&mut self, frame: &Frame) -> Vec<u8> {
        let mut bytes = frame.bytes().to_vec();
        match request(frame) {
            Some((id, Request::Open { flags, .. }, context))
                if flags == libc::O_DIRECTORY && !context.wants_content && self.is_granting =>
            {
                let lease = Outcome::Leased(self.epoch, context.dentries);
                self.leases.insert(id, lease);
            }
            Some((_, Request::Return(epoch), _)) => self.epoch = epoch + 1,
            _ if frame.kind() == Kind::Ack => {
                let count = u64::from_le_bytes(bytes[SEQUENCE].try_into().expect("a number"));
                let new = count - std::mem::replace(&mut self.acknowledged, count);
                self.unacknowledged.drain(..new as usize);
                let own = self.unacknowledged.front().unwrap_or(&self.next);
                bytes[SEQUENCE].copy_from_slice(&own.to_le_bytes());
            }
            _ => {}
        }
        bytes
    }

    /// Returns what the client gets for a frame of the server.
    pub(crate) fn pass_answer(&mut self, frame: &Frame) -> Vec<u8> {
        if frame.kind() != Kind::Message {
            return frame.bytes().to_vec();
        }
        let answer = file_message(frame).and_then(protocol::parse::<Outcome>);
        let lease = answer.and_then(|(id, body)| {
            let lease = self.leases.remove(&id)?;
            body?.0.status().map(|_| self.frame(id, &lease))
        });
        let own = self.numbered(frame.bytes().to_vec());
        self.next += 1;
        [lease.unwrap_or_default(), own].concat()
    }

    /// Returns the frame of a recall, and grants no more leases.
    pub(crate) fn recall(&mut self) -> Vec<u8> {
        self.is_granting = false;
        self.leases.clear();
        self.frame(protocol::NO_REPLY, &Outcome::Recall(self.epoch))
    }

    fn frame(&mut self, id: u64, outcome: &Outcome) -> Vec<u8> {
        let body = postcard::to_vec(&(Message::File, id, outcome)).expect("encoded");
        let (kind, length) = (Kind::Message as u32, body.len() as u32);
        self.numbered(
            [
                &kind.to_le_bytes()[..],
                &length.to_le_bytes(),
                &[0; 8],
                &body,
            ]
            .concat(),
        )
    }

    fn numbered(&mut self, mut frame: Vec<u8>) -> Vec<u8> {
        let number = self.acknowledged + self.unacknowledged.len() as u64;
        frame[SEQUENCE].copy_from_slice(&number.to_le_bytes());
        self.unacknowledged.push_back(self.next);
        frame
    }
}
