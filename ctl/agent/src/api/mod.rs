// SPDX-License-Identifier: GPL-2.0
//! Requests and replies between `pmigctl` and the agent of its host.

pub mod checkpoint;
pub mod cluster;
pub mod migrate;
pub mod reboot;

use crate::api::checkpoint::CheckpointReport;
use crate::api::checkpoint::CheckpointRequest;
use crate::api::checkpoint::RestoreReport;
use crate::api::checkpoint::RestoreRequest;
use crate::api::checkpoint::ScheduleReport;
use crate::api::cluster::Query;
use crate::api::migrate::MigrateRequest;
use crate::api::migrate::Migrated;
use crate::api::migrate::Remark;
use crate::history::HistoryRecord;
use pmig_proto::ActiveMigration;
use pmig_proto::Body;
use pmig_proto::Decision;
use pmig_proto::Failure;
use pmig_proto::Forwarding;
use pmig_proto::MigrationId;
use pmig_proto::ObstacleReport;
use pmig_proto::RelayFailure;
use pmig_proto::StatusReport;
use pmig_proto::TieReport;
use pmig_resources::ties::checkpoint::CallerSetup;
use pmig_wire::message::MessageKind;
use serde::Deserialize;
use serde::Serialize;

/// A request to the local agent. Each connection carries one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Migrate processes. Answered by any number of [`pmig_proto::Progress`] messages and then a [`Reply`]. Closing the
    /// connection before the commit point cancels the migration.
    Migrate(Box<MigrateRequest>),
    /// Report the agent's status.
    Status,
    /// Resolve an in-doubt migration.
    Resolve {
        /// Its ID, or a prefix of it.
        migration: String,
        /// What to do with the local copy.
        decision: Decision,
    },
    /// Cancel the migration with this ID or ID prefix.
    Cancel(String),
    /// Stream all further events, each as a [`Reply::Event`].
    Events,
    /// Treat the rest of this connection as coming from the agent of this host, which has logged in as root over ssh.
    Relay(String),
    /// List this host's relays.
    Ties,
    /// End the relay of this deputy or migrated process.
    Sever(u32),
    /// Lend the terminal of this process until the connection is closed. Its pty master follows the reply.
    Attach(u32),
    /// Take a checkpoint. A file descriptor follows, and the answers are as for [`Request::Migrate`].
    Checkpoint(CheckpointRequest),
    /// Restore one. File descriptors follow.
    Restore(RestoreRequest),
    /// List the periodic checkpoints.
    Schedules {
        /// First end those of this process.
        remove: Option<u32>,
    },
    /// Ask about the cluster. The reply has a type of its own.
    Cluster(Query),
    /// List the recent failures of this host's relays.
    RelayFailures,
    /// Bring home what this host has drained.
    Recall {
        /// Only run the checks.
        is_dry: bool,
        /// The codes of the accepted risks.
        accepted: Vec<String>,
    },
    /// List what has left this host.
    Away,
    /// Save the server's work and reboot, or plan that. The answers are as for [`Request::Migrate`].
    Reboot(reboot::RebootRequest),
    /// Restore the work that was saved before this boot.
    Resume,
    /// Bring the work back from its twin. The answers are as for [`Request::Migrate`].
    Return(reboot::ReturnRequest),
    /// In a twin: save the work for its server.
    LeaveTwin {
        /// The server's encoded facts.
        facts: Vec<u8>,
        /// The codes of the accepted risks.
        accepted: Vec<String>,
    },
}

impl Body for Request {
    const KIND: MessageKind = MessageKind::Request;
}

/// The result of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The process runs on the destination.
    Migrated(Migrated),
    /// The agent's status.
    Status(StatusReport),
    /// The migration is resolved.
    Resolved(MigrationId),
    /// The request failed.
    Failed(Failure),
    /// The migration is being rolled back.
    Cancelled(MigrationId),
    /// One event of the event stream.
    Event(Event),
    /// This host's relays.
    Ties(Vec<TieReport>),
    /// The ties are severed.
    Severed,
    /// The last output of the terminal.
    Attached(Vec<u8>),
    /// The checkpoint is on storage.
    Saved(CheckpointReport),
    /// The job runs. With a setup, the relay program and both ends of its mailbox follow.
    Restored(RestoreReport, Option<CallerSetup>),
    /// The periodic checkpoints.
    Schedules(Vec<ScheduleReport>),
    /// This host is the best for a new process.
    Stayed,
    /// The recent failures of relays, oldest first.
    RelayFailures(Vec<RelayFailure>),
    /// What has become of all that was away.
    Recalled(RecallReport),
    /// What has left this host.
    Away(Vec<Away>),
    /// The plan of a reboot.
    Planned(reboot::RebootPlan),
    /// The request has been carried out.
    Done,
}

/// A service or container that has left this host, or a job that this host may recall.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Away {
    /// As the command line names it; for a job its command name, if that is known.
    pub name: String,
    /// The PID that a job had here.
    pub pid: Option<u32>,
    /// Where it went.
    pub host: String,
    /// Whether `undrain --recall` brings it back.
    pub is_recallable: bool,
    /// What becomes of new clients of its ports on this host.
    pub forwarding: Forwarding,
}

/// The outcome of [`Request::Recall`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecallReport {
    /// What has become of each job.
    pub jobs: Vec<Recalled>,
    /// What has become of each service and container.
    pub workloads: Vec<RecalledWorkload>,
    /// The notes of each migration.
    pub notes: Vec<RecallNotes>,
}

/// What has become of a job that was asked to come home.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recalled {
    /// Its command name, if that is known.
    pub name: String,
    /// The PID that it had here.
    pub pid: u32,
    /// Where it was.
    pub host: String,
    /// The PID that it has now.
    pub result: Result<u32, Failure>,
}

/// What has become of a service or container that was asked to come home.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecalledWorkload {
    /// As the command line names it.
    pub name: String,
    /// Where it was.
    pub host: String,
    /// Why it is not back.
    pub failure: Option<Failure>,
}

/// The notes of one migration of a recall.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecallNotes {
    /// The host that it came from.
    pub host: String,
    /// The PID that the job, or the first member of the group, has now.
    pub pid: u32,
    /// Those with a code.
    pub obstacles: Vec<ObstacleReport>,
    /// The others.
    pub notes: Vec<Remark>,
}

impl Body for Reply {
    const KIND: MessageKind = MessageKind::Reply;
}

/// An event in an agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Event {
    /// The current status. Always the first event.
    Status(StatusReport),
    /// A phase of a migration begins.
    Phase(ActiveMigration),
    /// A migration ended, with this history record.
    End(HistoryRecord),
    /// A relay has failed.
    RelayFailure(RelayFailure),
}
