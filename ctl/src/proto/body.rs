// SPDX-License-Identifier: GPL-2.0
//! What the messages between two agents hold.

pub use pmig_core::commit::Answer;

use super::Body;
use super::Failure;
use super::MigrationId;
use super::ObstacleReport;
use crate::trust::JoinReply;
use crate::trust::JoinRequest;
use pmig_wire::message::MessageKind;
use serde::Deserialize;
use serde::Serialize;
use std::path::PathBuf;

macro_rules! body {
    ($type:ty, $kind:ident) => {
        impl Body for $type {
            const KIND: MessageKind = MessageKind::$kind;
        }
    };
}

/// What a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Purpose {
    /// To move a process.
    Migrate(MigrationId),
    /// To be asked for memory that a process lacks which runs on the called host.
    Memory(MigrationId),
    /// To carry the pages of a migration that goes on.
    Pages(MigrationId),
    /// To ask how a migration ended.
    Query(MigrationId),
    /// To ask what this host is, and what stands against a process here. Nothing is changed.
    Inspect,
    /// To get a certificate.
    Join,
    /// To carry contents of files before the processes of a migration are frozen.
    Copies(MigrationId),
    /// To carry pages beside the first such connection.
    Stripes(MigrationId),
    /// To hear what goes on there.
    Status,
    /// To be asked how migrations ended that came from the caller, which cannot be called back.
    Doubts,
}

/// Names a journal, and with it what the agent remembers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct JournalId(pub u64);

/// The first message of a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// Version of the calling agent, for messages to people.
    pub agent: String,
    /// What it wants.
    pub purpose: Purpose,
    /// Its journal.
    pub journal: JournalId,
    /// The port on which the calling agent can be asked later; 0 for none.
    pub port: u16,
    /// Facts about the calling host, as its machine describes them.
    pub facts: Vec<u8>,
    /// Who is trusted no more, as the authority of the cluster has signed it.
    pub revoked: Vec<u8>,
}
body!(Hello, Hello);

/// The answer to [`Hello`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// Version of the called agent.
    pub agent: String,
    /// Its journal.
    pub journal: JournalId,
    /// Facts about the called host.
    pub facts: Vec<u8>,
    /// As in [`Hello::revoked`].
    pub revoked: Vec<u8>,
}
body!(Welcome, Welcome);

body!(JoinRequest, JoinRequest);
body!(JoinReply, JoinReply);

/// Why the sender does not go on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Abort(pub Failure);
body!(Abort, Abort);

/// Still here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ping;
body!(Ping, Ping);

/// What time is it there?
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeRequest;
body!(TimeRequest, TimeRequest);

/// The answer to [`TimeRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeReply {
    /// `CLOCK_REALTIME` of the answering host, nanoseconds.
    pub realtime_ns: i64,
}
body!(TimeReply, TimeReply);

/// A process that may come. Its survey follows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// Its PID on the source.
    pub pid: u32,
    /// Bytes of records that follow.
    pub length: u64,
    /// Bytes that it has in memory, 0 if that is not known.
    pub memory_bytes: u64,
    /// The user of the source who wants it there; empty for root.
    pub user: String,
}
body!(Offer, Offer);

/// What stands against a process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Obstacles(pub Vec<ObstacleReport>);
body!(Obstacles, Obstacles);

/// Make the vessel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prepare {
    /// Real-time clock of the destination minus that of the source, nanoseconds.
    pub clock_offset_ns: i64,
    /// Say which files are wanted.
    pub copies: bool,
    /// Bytes that follow: what the container engine needs to make a container.
    pub container: u64,
    /// Bytes of memory that the source would send before it freezes the processes; 0 for none.
    pub ahead: u64,
    /// The processes may run before their pre-copied pages are in place, and some memory is likely to stay on the source until then.
    pub later: bool,
    /// The directory, on both hosts, that memory comes by.
    pub store: Option<PathBuf>,
    /// On how many connections pages come, at most [`MAX_STREAMS`](crate::strategy::MAX_STREAMS).
    pub streams: u8,
}
body!(Prepare, Prepare);

/// The vessel can be made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prepared {
    /// There is room for memory that comes before the processes are frozen: it comes next, on a connection for pages.
    pub ahead: bool,
}
body!(Prepared, Prepared);

/// The process is frozen. Its state follows, and its pages on their own connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capture {
    /// Bytes of records that follow.
    pub length: u64,
    /// Bytes of memory that may have to be sent.
    pub memory_bytes: u64,
}
body!(Capture, Capture);

/// What the destination lacks of the files that were offered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wanted {
    /// Bytes of records that follow: [`pmig_wire::copy::Blocks`]. None if no file is wanted.
    pub length: u64,
}
body!(Wanted, Wanted);

/// All pages are sent, or have come while the processes run; fewer if there was no room for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PagesSent {
    /// How many.
    pub pages: u64,
}
body!(PagesSent, PagesSent);

/// The process is rebuilt and parked, and stays so until a decision is known.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ready {
    /// Its PID on the destination.
    pub pid: u32,
    /// What is different there.
    pub notes: Vec<String>,
}
body!(Ready, Ready);

/// The decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit;
body!(Commit, Commit);

/// The process runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Running {
    /// When it began to, by the destination's `CLOCK_REALTIME`, nanoseconds.
    pub thawed_at_ns: i64,
    /// It still needs memory from here: [`Supplied`] follows.
    pub is_supplied: bool,
}
body!(Running, Running);

/// It has all its memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Supplied;
body!(Supplied, Supplied);

/// The frozen copy is gone: the destination may forget the migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Released;
body!(Released, Released);

/// How did this migration end?
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Query {
    /// Which.
    pub migration: MigrationId,
    /// Who asks, and what it knows.
    pub asker: Asker,
    /// The journal that the asked agent had during the migration.
    pub journal: JournalId,
}
body!(Query, Query);

/// Who asks about a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Asker {
    /// The source, which has committed: a destination that is ready runs the process before it answers.
    Source,
    /// The destination, which is ready.
    Destination,
}

body!(Answer, Answer);
