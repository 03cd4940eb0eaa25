// SPDX-License-Identifier: GPL-2.0
//! The bodies of the messages between two agents.

use std::path::PathBuf;

use pmig_core::commit::Answer;
use pmig_wire::message::MessageKind;
use serde::Deserialize;
use serde::Serialize;

use crate::failure::ObstacleReport;
use crate::frame::Body;
use crate::migration_id::MigrationId;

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
    /// The control connection of a migration.
    Migrate(MigrationId),
    /// Post-copy: the callee requests missing pages from the caller.
    Memory(MigrationId),
    /// The first page stream of a migration in progress.
    Pages(MigrationId),
    /// A query for the outcome of a migration.
    Query(MigrationId),
    /// A query for the callee's host facts and its obstacles to a process. Changes nothing.
    Inspect,
    /// A request for a certificate.
    Join,
    /// File data that is copied before the freeze.
    Copies(MigrationId),
    /// An additional page stream.
    Stripes(MigrationId),
    /// A query for the callee's status.
    Status,
    /// Lets the callee query the outcome of migrations from the caller, which it cannot connect to.
    Doubts,
    /// The frames of a relay, for the deputy that this migration left, from the host that got the process this many
    /// migrations later.
    Tie(MigrationId, u32),
    /// A query for the processes that have migrated to the callee.
    Processes,
    /// A request to migrate the job that has the file server with this ID to its home node.
    RecallVisitor(MigrationId),
    /// A request to migrate a job of which the caller is the home node.
    Migration,
    /// A request to send back what the caller has drained.
    Recall,
    /// A query for the owner of a workload.
    Ownership,
    /// A query whether the callee has the data of a workload.
    Custody,
    /// The forwarded clients of a workload.
    Forwarding,
    /// The logs of a visit, for the workload's home.
    Logs,
    /// A check that the callee would obey a recall, and could send something back.
    WayBack,
    /// A check that the callee can connect to the caller.
    CallBack,
    /// A second connection beside that for [`Self::Tie`], which both agents hand to their ends of the relay.
    Direct(MigrationId, u32),
    /// A query what the callee has changed in the data that a workload has left in place there.
    Changes,
    /// A message for the maildrop of a mail server.
    Mail,
    /// A call between a server and the spare that has its twin.
    Twin,
}

impl Purpose {
    /// Returns whether only a caller that may act as root on the callee is welcomed. The others have checks of their own.
    pub fn needs_root(self) -> bool {
        use Purpose::*;
        let has_id = matches!(
            self,
            Memory(_)
                | Pages(_)
                | Query(_)
                | Copies(_)
                | Stripes(_)
                | Tie(..)
                | Direct(..)
                | RecallVisitor(_)
        );
        !has_id
            && !matches!(
                self,
                Migrate(_) | Inspect | Join | Status | Doubts | Processes | CallBack
            )
    }
}

/// Identifies a journal, and so the decisions that its agent remembers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct JournalId(pub u64);

/// The first message of a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// Version of the calling agent, for display.
    pub agent: String,
    /// The purpose of the connection.
    pub purpose: Purpose,
    /// The ID of the caller's journal.
    pub journal: JournalId,
    /// The port on which the calling agent can be queried later; 0 for none.
    pub port: u16,
    /// The calling host's encoded facts.
    pub facts: Vec<u8>,
    /// For a migration, the encoded placement history of the job.
    pub job: Vec<u8>,
    /// The cluster's certificate revocation list, signed by its CA.
    pub revoked: Vec<u8>,
}
body!(Hello, Hello);

/// The answer to [`Hello`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// Version of the called agent.
    pub agent: String,
    /// The ID of its journal.
    pub journal: JournalId,
    /// The called host's encoded facts.
    pub facts: Vec<u8>,
    /// As in [`Hello::revoked`].
    pub revoked: Vec<u8>,
}
body!(Welcome, Welcome);

/// A heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ping;
body!(Ping, Ping);

/// Requests the peer's real-time clock.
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

/// Requests the destination's local accounts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountsRequest;
body!(AccountsRequest, AccountsRequest);

/// The encoded accounts; `None` if the caller may not act as root there, or they do not fit into a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Accounts(pub Option<Vec<u8>>);
body!(Accounts, Accounts);

/// Offers a process for admission. The records of its survey follow.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// Its PID on the source.
    pub pid: u32,
    /// Bytes of records that follow.
    pub length: u64,
    /// Its resident memory in bytes, or 0 if unknown.
    pub memory_bytes: u64,
    /// The requesting user on the source; empty for root.
    pub user: String,
    /// The encoded firewall verdicts for the ports of a job; empty if it has none.
    pub ports: Vec<u8>,
}
body!(Offer, Offer);

/// The destination's obstacles to an offered process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Obstacles(pub Vec<ObstacleReport>);
body!(Obstacles, Obstacles);

/// Tells the destination to stage the replicas of the offered workload's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageData;
body!(StageData, StageData);

/// Whether the destination takes a replica, for each item of the data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataStaged(pub Vec<bool>);
body!(DataStaged, DataStaged);

/// Tells the destination to put the replicas of a group's member at their paths.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlaceData;
body!(PlaceData, PlaceData);

/// The answer to [`PlaceData`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataPlaced;
body!(DataPlaced, DataPlaced);

/// Tells the destination to create the vessels.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prepare {
    /// Real-time clock of the destination minus that of the source, nanoseconds.
    pub clock_offset_ns: i64,
    /// Whether the destination must reply with the files that it needs copied.
    pub copies: bool,
    /// Length of the archive that follows, from which the container engine creates the container.
    pub container: u64,
    /// Bytes of memory that the source would pre-copy; 0 for none.
    pub precopy_bytes: u64,
    /// The processes may resume before their pre-copied pages are installed, and post-copy is likely.
    pub expects_postcopy: bool,
    /// The directory of the page store, the same on both hosts.
    pub store: Option<PathBuf>,
    /// The number of page streams, at most `MAX_STREAMS`.
    pub streams: u8,
}
body!(Prepare, Prepare);

/// The first answer to a [`Prepare`] with pre-copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeadStart {
    /// How much may be sent before [`Prepared`].
    pub bytes: u64,
}
body!(HeadStart, HeadStart);

/// The answer to [`Prepare`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prepared {
    /// Whether the destination has room for pre-copied memory, which then follows on the page streams.
    pub has_room: bool,
}
body!(Prepared, Prepared);

/// The process is frozen. Its state follows here, and its pages on the page streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capture {
    /// Bytes of records that follow.
    pub length: u64,
    /// Bytes of memory that may have to be sent.
    pub memory_bytes: u64,
    /// Whether the source waits for [`Wanted`] before it sends pages.
    pub offers_files: bool,
}
body!(Capture, Capture);

/// A message that announces the record stream that follows it.
pub trait Announcement: Body {
    /// Announces so many bytes.
    fn new(length: u64) -> Self;
    /// Returns the announced bytes.
    fn length(&self) -> u64;
}

macro_rules! announcement {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub struct $name(u64);
        body!($name, $name);

        impl Announcement for $name {
            fn new(length: u64) -> Self {
                Self(length)
            }

            fn length(&self) -> u64 {
                self.0
            }
        }
    };
}

announcement! {
    /// The blocks of the offered files that the destination needs, as [`pmig_wire::filesync::Blocks`] records.
    Wanted
}
announcement! {
    /// Requests a part of a private copy, or of a container's image or log. An empty request ends the exchange.
    Fetch
}
announcement! {
    /// The answer to [`Fetch`].
    Fetched
}

/// The outcome of pre-copy on the destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Precopied {
    /// So many pages have arrived.
    Pages(u64),
    /// All memory has to be sent again.
    Discarded,
}
body!(Precopied, Precopied);

/// All pages of the frozen processes are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PagesSent {
    /// Their number.
    pub pages: u64,
}
body!(PagesSent, PagesSent);

/// The process is restored and parked, and stays parked until the decision is known.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ready {
    /// Its PID on the destination.
    pub pid: u32,
    /// Differences on the destination that the process could notice.
    pub notes: Vec<String>,
    /// The shared file systems that the home node serves to it.
    pub served_shares: Vec<String>,
    /// Whether it has taken its deputy's place, which ends its ties.
    pub came_home: bool,
}
body!(Ready, Ready);

/// The source has committed: the destination owns the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit;
body!(Commit, Commit);

/// The process runs on the destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Running {
    /// When it was thawed, in nanoseconds of the destination's `CLOCK_REALTIME`.
    pub thawed_at_ns: i64,
    /// Whether post-copy is still in progress, in which case [`Supplied`] follows.
    pub is_supplied: bool,
}
body!(Running, Running);

/// Post-copy is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Supplied {
    /// For how long at least one thread has waited for a page, in microseconds.
    pub page_wait_us: u64,
}
body!(Supplied, Supplied);

/// The source has killed its frozen copy: the destination may forget the migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Released;
body!(Released, Released);

/// The destination has synced the arrival, and told its supervisor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settled;
body!(Settled, Settled);

/// Queries the outcome of a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Query {
    /// The migration.
    pub migration: MigrationId,
    /// The querying side, which implies its state.
    pub asker: Asker,
    /// The journal that the queried agent had during the migration.
    pub journal: JournalId,
}
body!(Query, Query);

/// The side that sends a [`Query`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Asker {
    /// The source, which has committed: a destination that is ready resumes the process before it answers.
    Source,
    /// The destination, which is ready.
    Destination,
}

body!(Answer, Answer);
