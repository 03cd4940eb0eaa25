// SPDX-License-Identifier: GPL-2.0
//! What decides which ties, files and directories a survey selects.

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

/// The part of a plan that the capture of state reads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SurveyOptions {
    /// What happens to ties.
    pub home: HomeMode,
    /// What the request says about that. It differs over ssh, which carries no tie.
    pub requested_home: HomeMode,
    /// Directories whose trees are copied, beside the working directories. The paths are absolute.
    pub copy_dirs: Vec<PathBuf>,
    /// The processes get no view of this host: the request says so, or the destination is reached by ssh.
    pub without_view: bool,
    /// The processes go into a checkpoint.
    pub is_checkpoint: bool,
    /// The request is not root's.
    pub is_unprivileged: bool,
    /// The migration is by `run` or by the balancer.
    pub is_unattended: bool,
}

impl SurveyOptions {
    /// Returns whether trees can be copied. On another host only root may create them.
    pub fn copies_directories(&self) -> bool {
        self.is_checkpoint || !self.is_unprivileged
    }

    /// Returns whether single directories can be served to processes that have no view.
    pub fn serves_directories(&self) -> bool {
        !(self.is_checkpoint || self.is_unprivileged || self.without_view)
    }
}
