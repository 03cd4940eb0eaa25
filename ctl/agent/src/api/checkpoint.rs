// SPDX-License-Identifier: GPL-2.0
//! The requests and reports of checkpoints.

use pmig_proto::CopyMode;
use pmig_proto::MigrationId;
use pmig_proto::ObstacleReport;
use pmig_proto::PhaseTime;
use pmig_proto::Target;
use pmig_resources::ties::checkpoint::CallerFiles;
use serde::Deserialize;
use serde::Serialize;
use std::ffi::OsString;
use std::path::PathBuf;

/// The name under which the configuration file has rules for checkpoints, in place of a host's.
pub(crate) const PEER: &str = "checkpoint";
/// The file of a series that names the process to which it belongs.
pub(crate) const JOB_FILE: &str = ".pmig-job";

/// Returns the name of the file by which a restore claims a checkpoint.
pub fn claim_file(checkpoint: MigrationId) -> String {
    format!(".pmig-claim-{checkpoint}")
}

/// Returns the checkpoint that the file `name` claims, if it is such a file.
pub(crate) fn claimed_id(name: &str) -> Option<MigrationId> {
    name.strip_prefix(".pmig-claim-")?.parse().ok()
}

/// How a job is checkpointed. A restore goes on with these.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// `--copy-files`
    pub copies: Option<CopyMode>,
    /// `--copy-dir`
    pub copy_dirs: Vec<PathBuf>,
    /// `--sever`
    pub severs: bool,
    /// The age public keys to encrypt to.
    pub recipients: Vec<String>,
    /// The interval of periodic checkpoints.
    pub every_ms: Option<u64>,
    /// How many checkpoints of a series are kept, if not the default.
    pub keep: Option<u32>,
}

/// What the file descriptor of a [`CheckpointRequest`] is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Place {
    /// A unix socket. The client answers the end of the data with one byte once it has stored all.
    Stream,
    /// The directory of a file with this name.
    File(OsString),
    /// The directory of a series.
    Series,
}

/// A request to take a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointRequest {
    /// The processes to save.
    pub target: Target,
    /// Where to.
    pub place: Place,
    /// How.
    pub settings: Settings,
    /// Kill them once the checkpoint is on storage.
    pub stops: bool,
    /// Replace a file, or take over another job's series.
    pub forces: bool,
    /// Give up after this time.
    pub timeout_ms: Option<u64>,
    /// `--with-data`
    pub with_data: bool,
    /// The codes of the risks that the user has accepted.
    pub accepted: Vec<String>,
}

/// A checkpoint that was taken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointReport {
    /// Its ID.
    pub checkpoint: MigrationId,
    /// The first process.
    pub pid: u32,
    /// Its file, or `-`.
    pub path: String,
    /// Whether it needs the one before.
    pub incremental: bool,
    /// Whether the processes have ended.
    pub stopped: bool,
    /// Its size before encryption.
    pub bytes: u64,
    /// For how long the processes were frozen at the end.
    pub downtime_us: u64,
    /// The time from the request to the report.
    pub total_us: u64,
    /// The time of each phase.
    pub phases: Vec<PhaseTime>,
    /// The notes.
    pub obstacles: Vec<ObstacleReport>,
}

/// A request to restore a checkpoint. It comes with the files of the chain, and then their directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreRequest {
    /// Whether it has a directory; one from a stream has none.
    pub has_directory: bool,
    /// Whether that is a series.
    pub is_series: bool,
    /// The user who owns the files. Root restores them with his rights, because he may have forged them.
    pub owner: Option<u32>,
    /// Start another copy, whatever runs or has run.
    pub clones: bool,
    /// A batch system guarantees that no other copy runs.
    pub is_requeued: bool,
    /// `--overwrite`
    pub overwrites: bool,
    /// `--keep-logs`
    pub keeps_logs: bool,
    /// The codes of the risks that the user has accepted.
    pub accepted: Vec<String>,
    /// The caller's files, if the job runs in its foreground.
    pub caller: Option<CallerFiles>,
}

/// A checkpoint that was restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreReport {
    /// Its ID.
    pub checkpoint: MigrationId,
    /// The host PID of the first process.
    pub pid: u32,
    /// The time from the request to the first instruction.
    pub start_us: u64,
    /// How much memory is loaded after that.
    pub lazy_bytes: u64,
    /// The time of each phase.
    pub phases: Vec<PhaseTime>,
    /// The notes with a code.
    pub obstacles: Vec<ObstacleReport>,
    /// Those without.
    pub notes: Vec<String>,
}

/// The periodic checkpoints of one job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleReport {
    /// Its first process.
    pub pid: u32,
    /// Its series.
    pub directory: PathBuf,
    /// The interval.
    pub every_ms: u64,
    /// The age of its last checkpoint, or of its restore.
    pub age_ms: u64,
    /// Why the last attempt has failed, if it has.
    pub error: Option<String>,
}
