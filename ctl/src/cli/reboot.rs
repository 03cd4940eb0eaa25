// SPDX-License-Identifier: GPL-2.0

//! The arguments of `pmigctl reboot`.

use super::shared::RiskArgs;
use clap::Args;
use clap::Subcommand;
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
    /// The way through a spare.
    #[command(flatten)]
    pub(crate) twin: TwinArgs,
    /// The host is shutting down already: keep all that can be kept
    #[arg(long, hide = true, conflicts_with_all = ["kexec", "via"])]
    pub(crate) at_shutdown: bool,
    /// For a drain: the processes whose workloads alone are kept, and the directory of their checkpoints.
    #[arg(skip)]
    pub(crate) drained: Option<(Vec<u32>, PathBuf)>,
    /// The accepted risks.
    #[command(flatten)]
    pub(crate) risks: RiskArgs,
}

/// The arguments of `reboot` that concern a twin.
#[derive(Debug, Default, Args)]
pub(crate) struct TwinArgs {
    /// Keep the work running meanwhile, in a twin of this host on that one
    #[arg(long, value_name = "SPARE")]
    pub(crate) via: Option<String>,
    /// Do not give the twin this path (repeatable)
    #[arg(long, value_name = "DIR", requires = "via")]
    pub(crate) leave_dir: Vec<PathBuf>,
    /// Keep the twin's files on the spare, so that the next reboot sends only what has changed
    #[arg(long, requires = "via")]
    pub(crate) keep_twin: bool,
    /// Only move the work out; it comes back at the next boot, or with --recall
    #[arg(long, requires = "via", conflicts_with_all = ["kexec", "kernel"])]
    pub(crate) no_reboot: bool,
    /// Bring the work back from its twin now
    #[arg(long, conflicts_with_all = ["via", "dry_run", "except", "kexec", "kernel"])]
    pub(crate) recall: bool,
    /// Whose version to use of a file that both hosts have changed
    #[arg(long, value_name = "HOST", requires = "recall")]
    pub(crate) prefer: Option<Prefer>,
    /// Start anew what this host cannot restore, instead of leaving all the work in the twin
    #[arg(long, requires = "recall")]
    pub(crate) force: bool,
    /// Start the work here from the data of its departure; only if the spare is lost
    #[arg(long, conflicts_with_all = ["via", "recall", "dry_run", "except", "kexec", "kernel"])]
    pub(crate) take_back: bool,
    /// Whether a drain asks, so that the work stays away until the recall.
    #[arg(skip)]
    pub(crate) is_drain: bool,
}

/// The values of `--prefer`.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Prefer {
    /// This host's; the twin's is kept beside it
    Home,
    /// The twin's; this host's is kept beside it
    Twin,
}

/// What the units of a twin run.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum TwinStep {
    /// On the spare: connect it to the network
    Switch {
        /// The name of its server
        name: String,
    },
    /// On the spare: undo that
    Disconnect {
        /// The name of its server
        name: String,
    },
    /// On the spare: boot it
    Boot {
        /// The name of its server
        name: String,
    },
    /// In it: load the firewall
    Enter,
    /// On its server: pass the work's packets on
    Bounce,
    /// On its server: fail unless the work is to come back by itself
    IsDue,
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
