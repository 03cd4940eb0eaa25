// SPDX-License-Identifier: GPL-2.0
//! `pmigctl cancel`

use crate::cli::output;
use crate::cmd::context::Context;
use pmig_agent::client::Client;
use pmig_proto::ExitStatus;
use serde_json::json;
use std::io;
use std::io::Write;

/// Cancels a migration.
pub(super) fn run(context: &Context, name: &str) -> anyhow::Result<ExitStatus> {
    let migration = Client::connect(&context.socket)?.cancel(name)?;
    match context.json {
        true => output::print_json("cancel", json!({ "migration": migration }))?,
        false => writeln!(io::stdout(), "migration {migration} is cancelled")?,
    }
    Ok(ExitStatus::Success)
}
