// SPDX-License-Identifier: GPL-2.0
//! What `pmigctl` asks its agent about the cluster.

use pmig_cluster::balancer::Decision;
use pmig_cluster::offer::Node;
use pmig_cluster::placement::Cost;
use pmig_proto::ActiveMigration;
use pmig_proto::Failure;
use pmig_proto::Target;
use serde::Deserialize;
use serde::Serialize;

/// A request that changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// All members.
    Nodes,
    /// A [`Quote`] of each other host for a target that needs these labels.
    Ranking(Target, Vec<String>),
    /// See [`Processes`].
    Processes,
    /// See [`Plan`].
    Plan,
}

/// How the agent chooses the destination of a request that names none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// The labels that it must have.
    pub labels: Vec<String>,
    /// The process is stopped before its first instruction. It may stay, and is continued where it ends up.
    pub is_new: bool,
}

/// What a job would cost on a host.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Quote {
    /// The host.
    pub node: Node,
    /// The cost, or why its offer rules it out.
    pub cost: Result<Cost, String>,
}

/// A process tree that has migrated.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MovedProcess {
    /// The PID of its root on its host.
    pub pid: u32,
    /// The name of its user.
    pub user: String,
    /// Where it was started.
    pub home: String,
    /// Where it runs.
    pub host: String,
    /// How often it has migrated.
    pub moves: u32,
    /// The kinds of its ties.
    pub ties: Vec<String>,
    /// Its CPU time.
    pub cpu_ms: u64,
    /// Its resident memory.
    pub resident_bytes: u64,
    /// Its command line.
    pub command: String,
}

/// The moved processes of one host or of all.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Processes {
    /// By host and PID.
    pub processes: Vec<MovedProcess>,
    /// The migrations under way, with their sources.
    pub migrations: Vec<(String, ActiveMigration)>,
    /// The hosts that did not answer.
    pub missing: Vec<(String, Failure)>,
}

/// The balancer's next steps.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Plan {
    /// Whether the configuration has switched it on.
    pub is_on: bool,
    /// How many jobs it may move.
    pub jobs: usize,
    /// The users and groups of `[balance]` that this host does not know.
    pub unknown_users: Vec<String>,
    /// In order.
    pub decisions: Vec<Decision>,
}
