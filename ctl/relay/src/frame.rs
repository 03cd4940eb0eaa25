// SPDX-License-Identifier: GPL-2.0
//! The frames that agents forward between a deputy and its proxy. An agent interprets only each frame's kind, and the
//! bodies of `Notice` frames.
//!
//! A frame is its [`Kind`] as one byte, three zero bytes, the length of the body as a little-endian `u32`, a sequence
//! number as a little-endian `u64`, and the body.

use serde::Deserialize;
use serde::Serialize;
use std::io;
use std::io::Read;

const HEADER: usize = 16;
/// The largest body: that of a datagram as large as a socket buffer can usually be made.
pub(crate) const MAX_BODY: usize = 8 << 20;

/// The kind of a frame. 0 is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// A keepalive between agents.
    Ping = 1,
    /// All messages before the sequence number have arrived.
    Ack = 2,
    /// A [`crate::message::Message`].
    Message = 3,
    /// A message for which the agent continues a stopped deputy.
    Wake = 4,
    /// A message that may end the process, and that the home node's shutdown must not send.
    Fatal = 5,
    /// A [`Notice`]. It has no sequence number, and is lost with its connection.
    Notice = 6,
}

/// News about one end of a relay, for the other end or for an agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Notice {
    /// From the deputy to its agent: it stops because the process has stopped.
    Stopping,
    /// From the deputy to its agent: a child has taken over its channels, and waits for [`crate::mailbox::Order::Adopted`].
    Successor,
    /// From either end to its agent: a line for the log.
    Log(String),
    /// From the home agent: the deputy was stopped by `SIGSTOP`.
    Stopped,
    /// From the home agent: the deputy was killed, alone or with its process group.
    Killed {
        /// Whether the process group was spared.
        is_alone: bool,
    },
    /// From the home agent: the ties are gone, and the process goes on without them.
    Severed,
    /// From the proxy's agent: the process is gone, and nobody knows its exit status.
    Lost,
    /// From either end: it needs the other no more.
    Done,
    /// From either end or its agent, for the users of both hosts: what has failed. It may be repeated.
    Failed(String),
}

/// One frame, with its header.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Frame(Vec<u8>);

/// Returns the size of the frame that `header` begins.
fn size(header: &[u8; HEADER]) -> io::Result<usize> {
    let [kind, 0, 0, 0, a, b, c, d, ..] = *header else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    let length = u32::from_le_bytes([a, b, c, d]) as usize;
    match (Kind::Ping as u8..=Kind::Notice as u8).contains(&kind) && length <= MAX_BODY {
        true => Ok(HEADER + length),
        false => Err(io::ErrorKind::InvalidData.into()),
    }
}

impl Frame {
    /// Creates a frame whose body is `value` in postcard encoding, and then `tail`.
    pub(crate) fn new(kind: Kind, sequence: u64, value: &impl Serialize, tail: &[u8]) -> Self {
        // Only sequences of unknown length fail to encode.
        let value = postcard::to_vec(value).unwrap_or_default();
        let length = value.len() + tail.len();
        let mut bytes = Vec::with_capacity(HEADER + length);
        bytes.extend([kind as u8, 0, 0, 0]);
        bytes.extend((length as u32).to_le_bytes());
        bytes.extend(sequence.to_le_bytes());
        bytes.extend(value);
        bytes.extend_from_slice(tail);
        Self(bytes)
    }

    /// Creates a keepalive.
    pub fn ping() -> Self {
        Self::new(Kind::Ping, 0, &(), &[])
    }

    /// Creates a notice.
    pub fn of(notice: &Notice) -> Self {
        Self::new(Kind::Notice, 0, notice, &[])
    }

    /// Reads one frame. Nothing is allocated before its length is checked.
    pub fn read(from: &mut impl Read) -> io::Result<Self> {
        let mut header = [0; HEADER];
        from.read_exact(&mut header)?;
        let mut bytes = vec![0; size(&header)?];
        bytes[..HEADER].copy_from_slice(&header);
        from.read_exact(&mut bytes[HEADER..])?;
        Ok(Self(bytes))
    }

    /// Splits the first frame off `bytes`, if it is complete.
    pub fn split(bytes: &[u8]) -> io::Result<Option<(Self, &[u8])>> {
        let Some(size) = bytes.first_chunk().map(size).transpose()? else {
            return Ok(None);
        };
        let parts = bytes.split_at_checked(size);
        Ok(parts.map(|(frame, rest)| (Self(frame.to_vec()), rest)))
    }

    /// Returns its kind.
    pub fn kind(&self) -> Kind {
        use Kind::*;
        let mut all = [Ack, Message, Wake, Fatal, Notice].into_iter();
        let found = all.find(|kind| self.0.first() == Some(&(*kind as u8)));
        found.unwrap_or(Ping)
    }

    pub(crate) fn sequence(&self) -> u64 {
        let bytes = self.0.get(8..).and_then(<[u8]>::first_chunk);
        bytes.map_or(0, |bytes| u64::from_le_bytes(*bytes))
    }

    pub(crate) fn body(&self) -> &[u8] {
        self.0.get(HEADER..).unwrap_or_default()
    }

    /// Returns the notice that it carries, if any.
    pub fn notice(&self) -> Option<Notice> {
        (self.kind() == Kind::Notice).then(|| postcard::from_bytes(self.body()).ok())?
    }

    /// Returns it as it is sent.
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }
}
