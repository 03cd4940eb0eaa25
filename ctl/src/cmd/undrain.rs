// SPDX-License-Identifier: GPL-2.0
//! `pmigctl undrain`

use crate::cli::output;
use crate::cmd::context::Context;
use anyhow::Context as _;
use pmig_agent::drain::cordon::Cordon;
use pmig_proto::ExitStatus;
use serde_json::json;
use std::io;
use std::io::Write;

/// Lets this host accept migrations again.
pub(super) fn run(context: &Context) -> anyhow::Result<ExitStatus> {
    let lifted = Cordon::of(&context.socket).lift();
    let was_drained = lifted.context("cannot undrain this host")?;
    match (context.json, was_drained) {
        (true, _) => output::print_json("undrain", json!({ "was_drained": was_drained }))?,
        (false, true) => writeln!(io::stdout(), "this host accepts migrations again")?,
        (false, false) => writeln!(io::stdout(), "this host was not drained")?,
    }
    Ok(ExitStatus::Success)
}
