// SPDX-License-Identifier: GPL-2.0

//! The requests and replies of `pmigctl reboot`.

use pmig_proto::Failure;
use pmig_proto::Target;
use serde::Deserialize;
use serde::Serialize;
use std::path::PathBuf;

/// A service, a container or a job that is to outlive the reboot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Work {
    /// As the command line names it, or for a job its command name and PID.
    pub name: String,
    /// Its unit, or its first process.
    pub target: Target,
    /// The cgroup in or below which its processes are.
    pub cgroup: String,
}

/// What follows the commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Ending {
    /// A reboot through the firmware.
    Reboot,
    /// A reboot into the kernel that has been loaded.
    Kexec,
    /// Nothing: the host is shutting down.
    Shutdown,
}

/// Saves the server's work for its next boot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebootRequest {
    /// All of it.
    pub work: Vec<Work>,
    /// The processes whose workloads are not kept.
    pub excepted: Vec<u32>,
    /// The client.
    pub caller: u32,
    /// The codes of the accepted risks.
    pub accepted: Vec<String>,
    /// The directory in which the checkpoints wait, if that is not pmig's own.
    pub directory: Option<PathBuf>,
    /// What follows the commit. Without one, only the checks run.
    pub ending: Option<Ending>,
    /// Whether the client is a part of the work. It is answered at once, and the rest begins when it has exited.
    pub detaches: bool,
}

/// What the checks have found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebootPlan {
    /// For each of [`RebootRequest::work`], the bytes of its memory, or why it cannot be kept.
    pub members: Vec<Result<u64, Failure>>,
    /// The bytes of the files that a boot would delete.
    pub file_bytes: u64,
    /// The room for the checkpoint.
    pub free_bytes: u64,
}
