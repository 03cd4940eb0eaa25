// SPDX-License-Identifier: GPL-2.0

//! The requests and replies of `pmigctl reboot`.

use pmig_proto::Failure;
use pmig_proto::Target;
use pmig_twin::merge::Side;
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
    /// Nothing: the work is for another host.
    Stay,
}

/// Keeps the work running in a twin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Via {
    /// The host that runs the twin.
    pub spare: String,
    /// The absolute paths that the twin does not get.
    pub left: Vec<PathBuf>,
    /// Whether the spare keeps the twin's files afterwards.
    pub keeps_twin: bool,
    /// Whether the work stays there until a recall, and not only until the next boot.
    pub is_drain: bool,
}

/// Ends a stay in a twin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReturnRequest {
    /// Whose version of a file that both hosts have changed is used.
    pub winner: Option<Side>,
    /// Whether the work starts anew if the spare cannot be reached.
    pub takes_back: bool,
    /// Whether what this host cannot restore starts anew, instead of all going on in the twin.
    pub forces: bool,
    /// The codes of the accepted risks.
    pub accepted: Vec<String>,
}

/// The room that a twin needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TwinPlan {
    /// At most so many bytes of the server's file systems.
    pub bytes: u64,
    /// What is free on the spare.
    pub free_bytes: u64,
    /// How fast the link to the spare is.
    pub bytes_per_second: u64,
    /// Whether the spare has an earlier copy, so that only changes are sent.
    pub is_kept: bool,
}

/// Saves the server's work for its next boot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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
    /// Where it runs meanwhile.
    pub via: Option<Via>,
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
    /// With [`RebootRequest::via`].
    pub twin: Option<TwinPlan>,
}
