// SPDX-License-Identifier: GPL-2.0
//! Framing and message kinds of the control connections: between two agents, and between pmigctl and its agent.
//!
//! A message is a [`MessageHeader`] and a body. The body of [`MessageKind::Records`] is a piece of a record stream, cut
//! anywhere; an empty one ends the stream. Every other body is a structure in postcard encoding, defined with the agent.
//!
//! The header is the same in all versions, so that a peer of another version can be told so.
//!
//! # A migration
//!
//! ```text
//! source                            destination
//! Hello (migrate) ────────────────►
//!                 ◄──────────────── Welcome
//! TimeRequest ────────────────────►             several times
//!                 ◄──────────────── TimeReply
//! Offer, Records … ───────────────►             the survey
//!                 ◄──────────────── Obstacles   obstacles on the destination
//! Prepare ────────────────────────►
//!                 ◄──────────────── Prepared    the vessel exists
//! Wanted, Records … ◄─────────────► Wanted, Records …   if there are private copies; again after `Capture`
//!                 ◄──────────────── Wanted, Records …   if files are to be copied: which, and their existing blocks
//!   Hello (pages) ────────────────►             if any are wanted: on a connection of its own, then their contents
//!                 ◄────────────────   Welcome
//!   Hello (pages) ────────────────►             on a connection of its own; `Hello (stripes)` on each one more
//!                 ◄────────────────   Welcome, digests of pages that are there already
//!                 ◄──────────────── PagesSent   all pre-copied pages have arrived
//! Capture, Records … ─────────────►             the frozen process
//!                 ◄──────────────── Wanted, Records …   the same again, for what has changed
//!   page frames ──────────────────►
//! PagesSent ──────────────────────►
//!                 ◄──────────────── Ready       parked, journaled
//! Commit ─────────────────────────►             journaled first
//!                 ◄──────────────── Running     journaled first
//! Released ───────────────────────►             the source's copy is gone
//!                 ◄──────────────── Released    the arrival is settled; it may cross the other
//! ```
//!
//! Both sides send [`MessageKind::Ping`] once a second and treat a few seconds of silence as a lost peer. Either side
//! may send [`MessageKind::Abort`] until the source has sent `Commit`.
//!
//! If a connection breaks before the outcome is known, the side in doubt asks on a new one: `Hello (query)`, `Welcome`,
//! [`MessageKind::Query`], [`MessageKind::Answer`].

use zerocopy::little_endian::U16;
use zerocopy::little_endian::U32;
use zerocopy_derive::FromBytes;
use zerocopy_derive::Immutable;
use zerocopy_derive::IntoBytes;
use zerocopy_derive::KnownLayout;
use zerocopy_derive::Unaligned;

/// The first field of each message.
pub const MESSAGE_MAGIC: u32 = 0x6769_6d70;

/// Maximum size of a message body, in bytes.
pub const MAX_BODY: u32 = 1024 * 1024;

/// The header of each message.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct MessageHeader {
    /// [`MESSAGE_MAGIC`].
    pub magic: U32,
    /// The sender's version of the protocol.
    pub version: U16,
    /// A [`MessageKind`].
    pub kind: U16,
    /// Bytes of body that follow, at most [`MAX_BODY`].
    pub length: U32,
    /// CRC-32C of the body.
    pub checksum: U32,
}
const _: () = assert!(size_of::<MessageHeader>() == 16);

/// The kind of a message. Wire values are stable; 0 is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u16)]
pub enum MessageKind {
    /// Opens a connection: identifies the caller and the purpose.
    Hello = 1,
    /// Accepts a `Hello`.
    Welcome = 2,
    /// Refuses or aborts, with the reason.
    Abort = 3,
    /// Keepalive.
    Ping = 4,
    /// Requests the peer's clocks.
    TimeRequest = 5,
    /// Answers a `TimeRequest`.
    TimeReply = 6,
    /// Offers a running process. Its survey follows as [`MessageKind::Records`].
    Offer = 7,
    /// A piece of a record stream.
    Records = 8,
    /// The destination's obstacles.
    Obstacles = 9,
    /// Asks the destination to create the vessels.
    Prepare = 10,
    /// The vessels exist.
    Prepared = 11,
    /// The process is frozen. Its state follows as [`MessageKind::Records`].
    Capture = 12,
    /// All pages have been sent, or received.
    PagesSent = 13,
    /// The process is rebuilt and parked.
    Ready = 14,
    /// The commit decision: the destination owns the process.
    Commit = 15,
    /// The process runs on the destination.
    Running = 16,
    /// The frozen copy of the source is gone, or the destination has settled the arrival.
    Released = 17,
    /// Asks for the outcome of a migration.
    Query = 18,
    /// Answers a `Query`.
    Answer = 19,
    /// Requests offered files. The blocks that the destination has follow as [`MessageKind::Records`].
    Wanted = 24,
    /// From the destination: post-copy is complete.
    Supplied = 25,
    /// Asks to join the cluster.
    JoinRequest = 26,
    /// Accepts a `JoinRequest`.
    JoinReply = 27,
    /// A request from pmigctl to its agent.
    Request = 32,
    /// Progress of a request.
    Progress = 33,
    /// The result of a request.
    Reply = 34,
}

impl MessageKind {
    /// Every kind, in numerical order.
    pub const ALL: [MessageKind; 26] = [
        MessageKind::Hello,
        MessageKind::Welcome,
        MessageKind::Abort,
        MessageKind::Ping,
        MessageKind::TimeRequest,
        MessageKind::TimeReply,
        MessageKind::Offer,
        MessageKind::Records,
        MessageKind::Obstacles,
        MessageKind::Prepare,
        MessageKind::Prepared,
        MessageKind::Capture,
        MessageKind::PagesSent,
        MessageKind::Ready,
        MessageKind::Commit,
        MessageKind::Running,
        MessageKind::Released,
        MessageKind::Query,
        MessageKind::Answer,
        MessageKind::Wanted,
        MessageKind::Supplied,
        MessageKind::JoinRequest,
        MessageKind::JoinReply,
        MessageKind::Request,
        MessageKind::Progress,
        MessageKind::Reply,
    ];

    /// Returns the kind with this wire value.
    pub fn from_wire(number: u16) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| *kind as u16 == number)
    }
}
