// SPDX-License-Identifier: GPL-2.0
//! The arguments of the subcommands for checkpoints.

use crate::cli::directories::parse_directory;
use crate::cli::duration::parse_duration;
use crate::cli::names::parse_target;
use crate::cli::shared::RiskArgs;
use clap::Args;
use pmig_checkpoint::encryption;
use pmig_proto::CopyMode;
use pmig_proto::Target;
use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

fn parse_recipient(text: &str) -> io::Result<String> {
    encryption::recipient(text.trim()).map(|key| key.to_string())
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    Some(parse_duration(text)?)
        .filter(|time| time.as_secs() > 0)
        .ok_or_else(|| "less than 1 s".to_owned())
}

/// Arguments of `checkpoint`.
#[derive(Args, Clone, Debug)]
pub struct CheckpointArgs {
    /// What to save, with all descendants; as for `migrate`
    #[arg(value_parser = parse_target)]
    pub target: Target,
    /// A new file; a directory, for a series of incremental checkpoints; or `-` for standard output
    pub path: PathBuf,
    /// End the processes once the checkpoint is on storage. It can then be restored only once, except with --clone
    #[arg(long)]
    pub stop: bool,
    /// Have the agent add a checkpoint to the directory PATH at this interval, also after a restore (`10m`)
    #[arg(long, value_name = "TIME", value_parser = parse_interval, conflicts_with = "stop")]
    pub every: Option<Duration>,
    /// Keep this many checkpoints in the directory PATH, and the older files that they need [default: 3]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub keep: Option<u32>,
    /// Also save processes with pipes or connections to others. The restored job finds those closed
    #[arg(long)]
    pub sever: bool,
    /// Also save the files that are only read, executables, libraries and the working directory; as for `migrate`. Files
    /// that are open for writing are always saved
    #[arg(long, value_name = "WHAT", num_args = 0..=1, require_equals = true, default_missing_value = "update")]
    pub copy_files: Option<CopyMode>,
    /// Also save this directory with all below it (repeatable). Implies --copy-files
    #[arg(long = "copy-dir", value_name = "DIR", value_parser = parse_directory)]
    pub copy_dirs: Vec<PathBuf>,
    /// Encrypt to this age public key, `age1…` (repeatable)
    #[arg(short, long = "recipient", value_name = "KEY", value_parser = parse_recipient)]
    pub recipients: Vec<String>,
    /// Replace the file PATH, or take over the series of another process
    #[arg(long)]
    pub force: bool,
    /// Give up after this time; the processes then go on
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub timeout: Option<Duration>,
    /// Also save the data directories of a service, as `explain` lists them
    #[arg(long)]
    pub with_data: bool,
    /// The accepted risks.
    #[command(flatten)]
    pub risks: RiskArgs,
}

/// Arguments of `inspect`: a checkpoint to read.
#[derive(Args, Clone, Debug)]
pub struct InputArgs {
    /// A checkpoint; the directory of a series, for its newest; or `-` for standard input
    pub path: PathBuf,
    /// Decrypt with a key in this age identity file (repeatable)
    #[arg(short, long = "identity", value_name = "FILE")]
    pub identities: Vec<PathBuf>,
}

/// Arguments of `restore`.
#[derive(Args, Clone, Debug)]
pub struct RestoreArgs {
    /// The checkpoint.
    #[command(flatten)]
    pub input: InputArgs,
    /// Print the job's PID and return. `pmigctl attach` shows what it writes to its terminal. Implied by --json
    #[arg(short, long)]
    pub detach: bool,
    /// Start another copy, although the job still runs or the checkpoint has been restored
    #[arg(long)]
    pub clone: bool,
    /// Roll all saved files back to the checkpoint, losing later changes. By default, only what the job itself has added is cut
    #[arg(long)]
    pub overwrite: bool,
    /// Leave the files that the job has open only for writing as they are, and append to them
    #[arg(long)]
    pub keep_logs: bool,
    /// Restore each checkpoint that `drain --checkpoint` has left in the directory PATH, detached, and then remove it
    #[arg(long, conflicts_with = "clone")]
    pub all: bool,
    /// A batch system has ended all other copies; passed by `pmigctl slurm`
    #[arg(long, hide = true)]
    pub requeued: bool,
    /// The accepted risks.
    #[command(flatten)]
    pub risks: RiskArgs,
}

/// Arguments of `slurm`.
#[derive(Args, Clone, Debug)]
pub struct SlurmArgs {
    /// Where each job gets its directory of checkpoints, pmig-JOBID. All nodes must share it [default: .]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Interval of the checkpoints that guard against the failure of a node
    #[arg(long, value_name = "TIME", value_parser = parse_interval, default_value = "30m")]
    pub every: Duration,
    /// As for `checkpoint`
    #[arg(long)]
    pub sever: bool,
    /// The program and its arguments
    #[arg(required = true, trailing_var_arg = true)]
    pub command: Vec<OsString>,
}
