// SPDX-License-Identifier: GPL-2.0
//! Requests from `pmigctl` to the local agent, and the replies. The reports are also the `--json` output.

use crate::failure::ObstacleReport;
use crate::frame::Body;
use crate::migration_id::MigrationId;
use pmig_wire::message::MessageKind;
use pmig_wire::netlink;
use serde::Deserialize;
use serde::Serialize;
use std::fmt;

/// Which side of a migration this host is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// The process leaves this host.
    Source,
    /// The process arrives on this host.
    Destination,
}

impl From<netlink::Role> for Role {
    fn from(role: netlink::Role) -> Self {
        match role {
            netlink::Role::Source => Role::Source,
            netlink::Role::Destination => Role::Destination,
        }
    }
}

impl From<Role> for netlink::Role {
    fn from(role: Role) -> Self {
        match role {
            Role::Source => netlink::Role::Source,
            Role::Destination => netlink::Role::Destination,
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Role::Source => "source",
            Role::Destination => "destination",
        })
    }
}

/// Which files are copied, and which files on the destination they may overwrite.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum CopyMode {
    /// Copy only missing tmpfs files, which no other host can have
    #[value(skip)]
    Memory,
    /// Copy files that are missing or older on the destination
    Update,
    /// Also overwrite files that are newer on the destination
    Replace,
}

/// The memory transfer strategy that the user asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum StrategyName {
    /// stop-and-copy for small processes, otherwise pre-copy; with --max-downtime, hybrid
    #[default]
    Auto,
    /// Freeze the processes, then send all memory
    StopAndCopy,
    /// Send memory while the processes run, then resend dirty pages in rounds
    PreCopy,
    /// Resume on the destination at once and fetch pages from the source on demand
    PostCopy,
    /// Pre-copy, then post-copy for the pages that are still dirty
    Hybrid,
    /// Write memory to a shared directory (`--store`), from which the destination pages it in on demand
    Flush,
}

/// An administrator's decision about the copy on this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Decision {
    /// Resume it.
    RunHere,
    /// Kill it.
    KillHere,
}

/// A progress event of a migration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Progress {
    /// The migration has been given this ID.
    Started(MigrationId),
    /// A phase began.
    Phase(String),
    /// A pre-copy round began.
    Round {
        /// Counted from 1.
        number: u32,
        /// Bytes to send in this round.
        bytes: u64,
        /// The link's rate so far in bytes per second, if known.
        rate: Option<u64>,
    },
    /// Progress of the memory transfer.
    Bytes {
        /// Bytes transferred.
        done: u64,
        /// Bytes to transfer in total.
        total: u64,
    },
}

impl Body for Progress {
    const KIND: MessageKind = MessageKind::Progress;
}

/// The report of a successful migration or dry run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigrationReport {
    /// The migration's ID.
    pub migration: Option<MigrationId>,
    /// The PID on the source.
    pub pid: u32,
    /// The destination, as requested.
    pub destination: String,
    /// The PID on the destination.
    pub destination_pid: u32,
    /// The memory transfer strategy that was used.
    pub strategy: String,
    /// Why it was used, if the user left the choice to the agent.
    pub strategy_reason: String,
    /// Whether this was a dry run, which migrates nothing.
    pub dry_run: bool,
    /// From the last instruction on the source to the first on the destination, microseconds. A dry run estimates it.
    pub downtime_us: u64,
    /// From the request to the end, microseconds.
    pub total_us: u64,
    /// Bytes sent: records and pages.
    pub bytes: u64,
    /// Pages sent.
    pub pages: u64,
    /// How many of those were pre-copied.
    pub pages_ahead: u64,
    /// The number of page streams.
    pub streams: u8,
    /// Zero pages, which were not sent.
    pub zero_pages: u64,
    /// How long each phase took on the source.
    pub phases: Vec<PhaseTime>,
    /// Differences on the destination that the process could notice.
    pub notes: Vec<String>,
    /// Obstacles that are only notes.
    pub obstacles: Vec<ObstacleReport>,
}

/// How long a phase took.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PhaseTime {
    /// Its name.
    pub phase: String,
    /// Microseconds.
    pub time_us: u64,
}

/// The status of an agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatusReport {
    /// Version of the agent.
    pub agent: String,
    /// Whether the agent is shutting down and accepts no new migrations.
    pub stopping: bool,
    /// Whether the host is drained and refuses incoming migrations.
    pub drained: bool,
    /// Available memory, in bytes.
    pub available_bytes: u64,
    /// Migrations in progress.
    pub active: Vec<ActiveMigration>,
    /// Migrations whose outcome this host does not know.
    pub in_doubt: Vec<InDoubtMigration>,
    /// Sessions of the kernel module.
    pub sessions: Vec<SessionReport>,
}

/// A migration in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActiveMigration {
    /// Its ID.
    pub migration: MigrationId,
    /// Which side this host is.
    pub role: Role,
    /// The PID on the source.
    pub pid: u32,
    /// The other host.
    pub peer: String,
    /// The current phase.
    pub phase: String,
    /// Time since it began, in milliseconds.
    pub age_ms: u64,
    /// Bytes of memory transferred in this phase, as far as this side knows.
    pub done_bytes: u64,
    /// Bytes to transfer in this phase.
    pub total_bytes: u64,
}

/// A migration whose outcome is not known here.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InDoubtMigration {
    /// Its ID.
    pub migration: MigrationId,
    /// Which side this host is.
    pub role: Role,
    /// The PID on this host.
    pub pid: u32,
    /// The other host.
    pub peer: String,
    /// Whether a frozen copy is here.
    pub copy_here: bool,
    /// How many times the peer has been queried.
    pub attempts: u32,
    /// The error of the last query.
    pub last_error: String,
}

/// A session of the kernel module.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionReport {
    /// The session ID.
    pub session: u32,
    /// Its migration.
    pub migration: MigrationId,
    /// Which side it is.
    pub role: Role,
    /// `open`, `frozen`, `committed`, `supplied` (post-copy is in progress) or `ended`.
    pub state: String,
    /// The PID, or 0 while the session has no process.
    pub pid: u32,
    /// How many of its threads are parked.
    pub threads: u32,
    /// Whether an agent owns it.
    pub owned: bool,
}

/// A relay that has one end on this host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TieReport {
    /// The PID of the deputy if this is the home node, and else that of the process.
    pub pid: u32,
    /// Whether this is the home node.
    pub is_home: bool,
    /// The other host; empty if it has not connected yet.
    pub peer: String,
    /// Whether the two agents are connected.
    pub connected: bool,
    /// The kinds of the ties at the last migration from or to this host.
    pub ties: Vec<String>,
}

/// Something that has gone wrong with a deputy or a proxy after the commit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayFailure {
    /// When it was noticed, in seconds since the epoch.
    pub time: i64,
    /// The migration that made this host's end of the relay.
    pub migration: MigrationId,
    /// As in [`TieReport::pid`]; 0 if it is not known.
    pub pid: u32,
    /// What has failed, and what that means for the process.
    pub message: String,
}

/// The state of the ports that this host keeps for a service or container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Forwarding {
    /// There are none.
    None,
    /// All are open, and the agent of its host answers.
    Works,
    /// With the cause.
    Broken(String),
}
