// SPDX-License-Identifier: GPL-2.0
//! The report of a drain.

use pmig_agent::api::migrate::Remark;
use pmig_host::process::ProcessFacts;
use pmig_proto::ExitStatus;
use pmig_proto::Failure;
use pmig_proto::ObstacleReport;
use pmig_proto::Target;
use serde::Serialize;

/// The actual or planned outcome for one process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "outcome", rename_all = "kebab-case")]
pub enum Outcome {
    /// It can be moved.
    WouldMove,
    /// It runs on the destination.
    Moved {
        /// Its PID there.
        destination_pid: u32,
        /// Downtime in microseconds.
        downtime_us: u64,
    },
    /// It cannot be moved; see the obstacles.
    Refused,
    /// The migration failed.
    Failed {
        /// The cause, and which host owns the process.
        failure: Failure,
    },
    /// It exited before its turn.
    Gone,
    /// An earlier failure, or that of another member of its group, made it pointless to try.
    NotTried,
    /// It was skipped without being checked.
    LeftAlone {
        /// Why.
        reason: String,
    },
    /// No destination takes it, and it would be checkpointed.
    WouldSave,
    /// It has ended with a checkpoint.
    Saved {
        /// The file.
        path: String,
    },
}

impl Outcome {
    /// Whether the process was selected and is still here.
    pub fn stayed(&self) -> bool {
        match self {
            Outcome::Refused | Outcome::Failed { .. } | Outcome::NotTried => true,
            Outcome::WouldMove
            | Outcome::Moved { .. }
            | Outcome::WouldSave
            | Outcome::Saved { .. }
            | Outcome::Gone
            | Outcome::LeftAlone { .. } => false,
        }
    }
}

/// One process of a drain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Item {
    /// Its PID.
    pub pid: u32,
    /// Its UID.
    pub uid: u32,
    /// Its `comm`.
    pub name: String,
    /// Its command line.
    pub command: String,
    /// Its resident memory in bytes.
    pub resident_bytes: u64,
    /// The number of selected processes in its tree, itself included.
    pub processes: usize,
    /// The service or container that it stands for, or the daemon that it is left with.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workload: Option<String>,
    /// Whether it is left alone only for lack of `--system`.
    #[serde(skip)]
    pub is_unselected_daemon: bool,
    /// Set if it is a member of the drain's group.
    #[serde(skip)]
    pub(crate) member: Option<Target>,
    /// The index of the destination that accepted it in the dry run.
    #[serde(skip)]
    pub(crate) planned: Option<usize>,
    /// Where it went, or would go.
    pub destination: Option<String>,
    /// The plan's downtime estimate, in microseconds.
    pub estimate_us: Option<u64>,
    /// Its outcome.
    #[serde(flatten)]
    pub outcome: Outcome,
    /// Its refusals and notes.
    pub obstacles: Vec<ObstacleReport>,
    /// The notes of its migration that have no code.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<Remark>,
}

impl Item {
    /// Describes a single `process`.
    pub fn new(process: &ProcessFacts, outcome: Outcome, obstacles: Vec<ObstacleReport>) -> Self {
        Self {
            pid: process.pid,
            uid: process.uid,
            name: process.comm.clone(),
            command: process.command.clone(),
            resident_bytes: process.resident,
            processes: 1,
            workload: None,
            is_unselected_daemon: false,
            member: None,
            planned: None,
            destination: None,
            estimate_us: None,
            outcome,
            obstacles,
            notes: Vec::new(),
        }
    }
}

/// The result or plan of a drain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct DrainReport {
    /// The destinations.
    pub destinations: Vec<String>,
    /// Whether this is only a plan.
    pub dry_run: bool,
    /// The processes, in the order in which they were moved.
    pub processes: Vec<Item>,
}

impl DrainReport {
    /// How many processes were moved, or would be.
    pub fn moved(&self) -> usize {
        self.count(|outcome| matches!(outcome, Outcome::Moved { .. } | Outcome::WouldMove))
    }

    /// How many processes were checkpointed, or would be.
    pub fn saved(&self) -> usize {
        self.count(|outcome| matches!(outcome, Outcome::Saved { .. } | Outcome::WouldSave))
    }

    /// How many processes stayed although they were selected.
    pub fn stayed(&self) -> usize {
        self.count(Outcome::stayed)
    }

    /// How many processes were skipped.
    pub fn left_alone(&self) -> usize {
        self.count(|outcome| matches!(outcome, Outcome::LeftAlone { .. }))
    }

    fn count(&self, fits: impl Fn(&Outcome) -> bool) -> usize {
        self.processes
            .iter()
            .filter(|item| fits(&item.outcome))
            .count()
    }

    /// Returns the exit status of the drain.
    pub fn exit_status(&self) -> ExitStatus {
        if self.stayed() == 0 {
            ExitStatus::Success
        } else {
            ExitStatus::Stayed
        }
    }
}
