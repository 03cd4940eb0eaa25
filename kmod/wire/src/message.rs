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
//! AccountsRequest ────────────────►             for a service or container
//!                 ◄──────────────── Accounts
//! Offer, Records … ───────────────►             the survey
//!                 ◄──────────────── Obstacles   obstacles on the destination
//! StageData ──────────────────────►             for a service or container; its data has a connection of its own
//!                 ◄──────────────── DataStaged
//! PlaceData ──────────────────────►             in a group; again before `Capture` if its members share data
//!                 ◄──────────────── DataPlaced
//! Prepare ────────────────────────►
//!                 ◄──────────────── HeadStart   with pre-copy
//! Fetched, Records … ◄────────────► Fetch, Records …    the image or the log of a container
//!                 ◄──────────────── Prepared    the vessel exists
//! Fetched, Records … ◄────────────► Fetch, Records …    if there are private copies; again after `Capture`
//!                 ◄──────────────── Wanted, Records …   if files are to be copied: which, and their existing blocks
//!   Hello (pages) ────────────────►             if any are wanted: on a connection of its own, then their contents
//!                 ◄────────────────   Welcome
//!   Hello (pages) ────────────────►             on a connection of its own; `Hello (stripes)` on each one more
//!                 ◄────────────────   Welcome, digests of pages that are there already
//!                 ◄──────────────── Precopied   all pre-copied pages have arrived
//! Capture, Records … ─────────────►             the frozen process
//!                 ◄──────────────── Wanted, Records …   the same again for what has changed, if any file is offered
//!   page frames ──────────────────►
//! PagesSent ──────────────────────►
//!                 ◄──────────────── Ready       parked, journaled
//! Commit ─────────────────────────►             journaled first
//!                 ◄──────────────── Running     journaled first
//! Released ───────────────────────►             the source's copy is gone
//!                 ◄──────────────── Settled     the arrival is settled; it may cross the other
//! ```
//!
//! Both sides send [`MessageKind::Ping`] once a second and treat a few seconds of silence as a lost peer. Either side
//! may send [`MessageKind::Abort`] until the source has sent `Commit`.
//!
//! If a connection breaks before the outcome is known, the side in doubt asks on a new one: `Hello (query)`, `Welcome`,
//! [`MessageKind::Query`], [`MessageKind::Answer`].

use crate::define::wire_enum;
use crate::define::wire_struct;
use zerocopy::little_endian::U16;
use zerocopy::little_endian::U32;

/// The first field of each message.
pub const MESSAGE_MAGIC: u32 = 0x6769_6d70;

/// Maximum size of a message body, in bytes.
pub const MAX_BODY: u32 = 1024 * 1024;

wire_struct! {
    /// The header of each message.
    pub struct MessageHeader, size = 16 {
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
}

wire_enum! {
    /// The kind of a message. Wire values are stable; 0 is invalid.
    pub enum MessageKind: u16 {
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
        /// All pages have been sent.
        PagesSent = 13,
        /// The process is rebuilt and parked.
        Ready = 14,
        /// The commit decision: the destination owns the process.
        Commit = 15,
        /// The process runs on the destination.
        Running = 16,
        /// The frozen copy of the source is gone.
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
        /// From the destination: the outcome of pre-copy.
        Precopied = 35,
        /// The destination has settled the arrival.
        Settled = 36,
        /// Requests the destination's local accounts.
        AccountsRequest = 37,
        /// Answers an `AccountsRequest`.
        Accounts = 38,
        /// How much the source may pre-copy while the destination prepares.
        HeadStart = 39,
        /// Asks the destination to stage the replicas of a workload's data.
        StageData = 40,
        /// Answers a `StageData`.
        DataStaged = 41,
        /// Asks the destination to put the replicas at their paths.
        PlaceData = 42,
        /// Answers a `PlaceData`.
        DataPlaced = 43,
        /// Requests a part of a private copy or of a container image. It follows as [`MessageKind::Records`].
        Fetch = 44,
        /// Answers a `Fetch` in the same way.
        Fetched = 45,
    }
}
