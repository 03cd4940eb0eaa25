// SPDX-License-Identifier: GPL-2.0
//! `pmigctl events`

use super::Context;
use crate::agent::Client;
use crate::cli;
use crate::cli::ExitStatus;
use std::io;
use std::io::Write;

/// Prints events until the agent exits or stdout is closed.
pub(super) fn run(context: &Context) -> anyhow::Result<ExitStatus> {
    let mut next = Client::connect(&context.socket)?.events()?;
    loop {
        let document = cli::Document {
            schema: cli::SCHEMA,
            command: "events",
            result: next()?,
        };
        writeln!(io::stdout(), "{}", serde_json::to_string(&document)?)?;
    }
}
