// SPDX-License-Identifier: GPL-2.0
//! Arguments of `set-aside`.

use crate::cli::shared::DEFAULT_STATE_DIR;
use clap::Args;
use std::path::PathBuf;

/// Arguments of `set-aside`.
#[derive(Args, Clone, Debug)]
pub(crate) struct SetAsideArgs {
    /// Move this directory back to where it was; nothing is overwritten
    #[arg(long, value_name = "ID", conflicts_with = "remove")]
    pub(crate) restore: Option<String>,
    /// Move it to this new or empty directory instead
    #[arg(
        long,
        value_name = "DIR",
        requires = "restore",
        conflicts_with = "remove"
    )]
    pub(crate) to: Option<PathBuf>,
    /// Delete these directories now
    #[arg(long, value_name = "ID", num_args = 1..)]
    pub(crate) remove: Vec<String>,
    /// Put back the data that this service or container left here, and let it start; only if its host is lost
    #[arg(long, value_name = "NAME", conflicts_with_all = ["restore", "remove", "to"])]
    pub(crate) take_back: Option<String>,
    /// Forget where this service or container is, so that a new instance can start here, without its data
    #[arg(long, value_name = "NAME", conflicts_with_all = ["restore", "remove", "to", "take_back"])]
    pub(crate) forget: Option<String>,
    /// Settle a conflict for the other host: stop and fence this service or container here, and set its data aside
    #[arg(long, value_name = "NAME", conflicts_with_all = ["restore", "remove", "to", "take_back", "forget"])]
    pub(crate) give_up: Option<String>,
    /// The agent's state directory
    #[arg(long, value_name = "DIR", env = "PMIG_STATE_DIR", default_value = DEFAULT_STATE_DIR)]
    pub(crate) state_dir: PathBuf,
}
