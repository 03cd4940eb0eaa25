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
    encryption::recipient(text.trim()).map(|_| text.trim().to_owned())
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    Some(parse_duration(text)?)
        .filter(|time| time.as_secs() > 0)
        .ok_or_else(|| "less than 1 s".to_owned())
}

/// Arguments of `checkpoint`.
#[derive(Args, Clone, Debug)]
pub(crate) struct CheckpointArgs {
    /// What to save, with all descendants; as for `migrate`
    #[arg(value_parser = parse_target)]
    pub(crate) target: Target,
    /// A new file; a directory, for a series of incremental checkpoints; or `-` for standard output
    pub(crate) path: PathBuf,
    /// End the processes once the checkpoint is on storage. It can then be restored only once, except with --clone
    #[arg(long)]
    pub(crate) stop: bool,
    /// Have the agent add a checkpoint to the directory PATH at this interval, also after a restore (`10m`)
    #[arg(long, value_name = "TIME", value_parser = parse_interval, conflicts_with = "stop")]
    pub(crate) every: Option<Duration>,
    /// Keep this many checkpoints in the directory PATH, and the older files that they need [default: 3]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) keep: Option<u32>,
    /// Also save processes with pipes or connections to others. The restored job finds those closed
    #[arg(long)]
    pub(crate) sever: bool,
    /// Also save the files that are only read, executables, libraries and the working directory; as for `migrate`. Files
    /// that are open for writing are always saved
    #[arg(long, value_name = "WHAT", num_args = 0..=1, require_equals = true, default_missing_value = "update")]
    pub(crate) copy_files: Option<CopyMode>,
    /// Also save this directory with all below it (repeatable). Implies --copy-files
    #[arg(long = "copy-dir", value_name = "DIR", value_parser = parse_directory)]
    pub(crate) copy_dirs: Vec<PathBuf>,
    /// Encrypt to this age public key, `age1…` (repeatable)
    #[arg(short, long = "recipient", value_name = "KEY", value_parser = parse_recipient)]
    pub(crate) recipients: Vec<String>,
    /// Replace the file PATH, or take over the series of another process
    #[arg(long)]
    pub(crate) force: bool,
    /// Give up after this time; the processes then go on
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) timeout: Option<Duration>,
    /// Also save the data directories of a service, as `explain` lists them
    #[arg(long)]
    pub(crate) with_data: bool,
    /// The accepted risks.
    #[command(flatten)]
    pub(crate) risks: RiskArgs,
}

/// Arguments of `inspect`: a checkpoint to read.
#[derive(Args, Clone, Debug)]
pub(crate) struct InputArgs {
    /// A checkpoint; the directory of a series, for its newest; or `-` for standard input
    pub(crate) path: PathBuf,
    /// Decrypt with a key in this age identity file (repeatable)
    #[arg(short, long = "identity", value_name = "FILE")]
    pub(crate) identities: Vec<PathBuf>,
}

/// Arguments of `restore`.
#[derive(Args, Clone, Debug)]
pub(crate) struct RestoreArgs {
    /// The checkpoint.
    #[command(flatten)]
    pub(crate) input: InputArgs,
    /// Print the job's PID and return. `pmigctl attach` shows what it writes to its terminal. Implied by --json
    #[arg(short, long)]
    pub(crate) detach: bool,
    /// Start another copy, although the job still runs or the checkpoint has been restored
    #[arg(long)]
    pub(crate) clone: bool,
    /// Roll all saved files back to the checkpoint, losing later changes. By default, only what the job itself has added is cut
    #[arg(long)]
    pub(crate) overwrite: bool,
    /// Leave the files that the job has open only for writing as they are, and append to them
    #[arg(long)]
    pub(crate) keep_logs: bool,
    /// Restore each checkpoint that `drain --checkpoint` has left in the directory PATH, detached, and then remove it
    #[arg(long, conflicts_with = "clone")]
    pub(crate) all: bool,
    /// A batch system has ended all other copies; passed by `pmigctl slurm`
    #[arg(long, hide = true)]
    pub(crate) requeued: bool,
    /// The accepted risks.
    #[command(flatten)]
    pub(crate) risks: RiskArgs,
}

/// Arguments of `slurm`.
#[derive(Args, Clone, Debug)]
pub(crate) struct SlurmArgs {
    /// Where each job gets its directory of checkpoints, pmig-JOBID. All nodes must share it [default: .]
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Interval of the checkpoints that guard against the failure of a node
    #[arg(long, value_name = "TIME", value_parser = parse_interval, default_value = "30m")]
    pub(crate) every: Duration,
    /// As for `checkpoint`
    #[arg(long)]
    pub(crate) sever: bool,
    /// The accepted risks.
    #[command(flatten)]
    pub(crate) risks: RiskArgs,
    /// The program and its arguments
    #[arg(required = true, trailing_var_arg = true)]
    pub(crate) command: Vec<OsString>,
}
