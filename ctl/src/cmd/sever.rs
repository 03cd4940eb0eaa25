// SPDX-License-Identifier: GPL-2.0
//! `pmigctl sever`

use crate::cli::output;
use crate::cmd::context::Context;
use pmig_agent::client::Client;
use pmig_proto::ExitStatus;
use serde_json::json;
use std::io;
use std::io::Write;

/// Ends the relay of a process.
pub(super) fn run(context: &Context, pid: u32) -> anyhow::Result<ExitStatus> {
    Client::connect(&context.socket)?.sever(pid)?;
    match context.json {
        true => output::print_json("sever", json!({ "pid": pid }))?,
        false => writeln!(
            io::stdout(),
            "the ties of {pid} are severed: the process goes on, and its deputy stays until it is killed"
        )?,
    }
    Ok(ExitStatus::Success)
}
