// SPDX-License-Identifier: GPL-2.0
//! Migration options that are not part of the base request, whose released format is fixed.

use std::path::PathBuf;

use serde::Deserialize;
use serde::Serialize;

/// What happens to the ties of the processes: what they have on this host and cannot take along.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum HomeMode {
    /// Keep this host as the home node if the process has a parent, a terminal, pipes, connections or files here
    #[default]
    Auto,
    /// Leave nothing: refuse ties, and let a waiting parent see the process killed
    Never,
    /// This host is about to shut down: only ties that the processes survive losing are relayed
    #[value(skip)]
    Drain,
    /// As `Drain`, but all ties are relayed until the shutdown severs them
    #[value(skip)]
    Sever,
    /// Keep this host as the home node in any case: the process goes on seeing its files and services
    Always,
    /// This host is about to reboot: the processes keep its files, and only the relayed ties of `Drain`
    #[value(skip)]
    Temporary,
}

impl HomeMode {
    /// Returns whether this host is about to go away, and its deputies with it.
    pub fn is_drain(self) -> bool {
        matches!(self, Self::Drain | Self::Sever | Self::Temporary)
    }
}

/// Options beside those of [`crate::MigrateExtras`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigrateOptions {
    /// What happens to ties.
    pub home: HomeMode,
    /// Directories whose trees are copied, beside the working directories. The paths are absolute.
    pub copy_dirs: Vec<PathBuf>,
    /// No tree can be copied: the destination is too old, or the request is not root's. Set by the agent.
    #[serde(skip)]
    pub without_directories: bool,
    /// No single directories can be served, for the same reasons.
    #[serde(skip)]
    pub without_homefs: bool,
    /// The destination is too old for a view, or is reached by ssh.
    #[serde(skip)]
    pub without_view: bool,
    /// `home` is `Never` only because ssh cannot carry a relay, and was a mode that protects a waiting parent.
    #[serde(skip)]
    pub without_deputy: bool,
    /// The destination is too old for private copies.
    #[serde(skip)]
    pub without_private_copies: bool,
    /// The destination has another vDSO.
    #[serde(skip)]
    pub redirects_vdso: bool,
    /// The processes go into a checkpoint.
    #[serde(skip)]
    pub is_checkpoint: bool,
    /// An unprivileged user has asked for that checkpoint.
    #[serde(skip)]
    pub is_unprivileged: bool,
    /// The migration is by `run` or by the balancer, which take no flags and move no companions.
    #[serde(skip)]
    pub is_unattended: bool,
    /// The container moves together with another of its pod, which brings what they share.
    #[serde(skip)]
    pub is_follower: bool,
}

impl MigrateOptions {
    /// Returns whether the destination can ask for private copies of installed files.
    pub fn offers_private_copies(&self) -> bool {
        !self.without_private_copies && !self.is_checkpoint
    }

    /// Returns whether a process is refused if its parent would take it for killed.
    pub fn protects_parent(&self) -> bool {
        self.without_deputy || !matches!(self.home, HomeMode::Never | HomeMode::Sever)
    }
}
