// SPDX-License-Identifier: GPL-2.0
//! `pmigctl events`

use crate::cli::output;
use crate::cmd::context::Context;
use pmig_agent::client::Client;
use pmig_proto::ExitStatus;
use std::io;
use std::io::Write;

/// Prints events until the agent exits or stdout is closed.
pub(super) fn run(context: &Context) -> anyhow::Result<ExitStatus> {
    let mut next = Client::connect(&context.socket)?.events()?;
    loop {
        let document = output::Document {
            schema: output::SCHEMA,
            command: "events",
            result: next()?,
        };
        writeln!(io::stdout(), "{}", serde_json::to_string(&document)?)?;
    }
}
