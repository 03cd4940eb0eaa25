// SPDX-License-Identifier: GPL-2.0
//! Arguments of the subcommands that choose a host.

use std::ffi::OsString;

use clap::Args;
use pmig_agent::config::cluster::parse_label;

/// Narrows the choice of a host.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct WhereArgs {
    /// Choose only among hosts with this label in their configuration (repeatable)
    #[arg(long = "where", value_name = "LABEL", value_delimiter = ',', value_parser = parse_label)]
    pub(crate) labels: Vec<String>,
}

/// Arguments of `run`.
#[derive(Args, Clone, Debug)]
pub(crate) struct RunArgs {
    /// Run it on this node, as `pmigctl nodes --all` names it, or not at all
    #[arg(long, value_name = "HOST", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) on: Option<String>,
    /// The hosts to choose from.
    #[command(flatten)]
    pub(crate) among: WhereArgs,
    /// The program and its arguments
    #[arg(value_name = "COMMAND", required = true, trailing_var_arg = true)]
    pub(crate) words: Vec<OsString>,
}
