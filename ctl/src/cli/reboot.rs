// SPDX-License-Identifier: GPL-2.0

//! The arguments of `pmigctl reboot`.

use super::shared::RiskArgs;
use clap::Args;
use clap::ValueEnum;
use pmig_proto::Target;
use std::path::PathBuf;

/// The arguments of `reboot`.
#[derive(Debug, Args)]
pub(crate) struct RebootArgs {
    /// Show the plan and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Let the reboot restart or end this: a PID, `session:SID`, `cgroup:PATH`, `NAME.service` or `container:NAME` (repeatable)
    #[arg(long, value_name = "TARGET")]
    pub(crate) except: Vec<Target>,
    /// Start the next kernel without the firmware and the boot loader
    #[arg(long)]
    pub(crate) kexec: bool,
    /// The release of the next kernel, if it is not the newest in /boot
    #[arg(long, value_name = "RELEASE")]
    pub(crate) kernel: Option<String>,
    /// The host is shutting down already: keep all that can be kept
    #[arg(long, hide = true, conflicts_with = "kexec")]
    pub(crate) at_shutdown: bool,
    /// For a drain: the processes whose workloads alone are kept, and the directory of their checkpoints.
    #[arg(skip)]
    pub(crate) drained: Option<(Vec<u32>, PathBuf)>,
    /// The accepted risks.
    #[command(flatten)]
    pub(crate) risks: RiskArgs,
}

/// What the units of a boot do after `reboot`.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum BootStep {
    /// Guard the ports, and put back the files
    Begin,
    /// Have the agent restore the work
    Resume,
    /// Start what has not been restored
    Finish,
}
