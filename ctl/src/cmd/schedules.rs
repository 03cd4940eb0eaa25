// SPDX-License-Identifier: GPL-2.0
//! `pmigctl schedules`

use crate::cli::output;
use crate::cmd::context::Context;
use crate::cmd::table;
use pmig_agent::client::Client;
use pmig_proto::printable;
use pmig_proto::ExitStatus;
use std::io;
use std::io::Write;
use std::time::Duration;

/// Lists the periodic checkpoints, after ending those of the process `remove`.
pub(super) fn run(context: &Context, remove: Option<u32>) -> anyhow::Result<ExitStatus> {
    let all = Client::connect(&context.socket)?.schedules(remove)?;
    let time =
        |milliseconds: u64| humantime::format_duration(Duration::from_secs(milliseconds / 1000));
    let mut rows = vec![["PID", "EVERY", "LAST", "DIRECTORY", "FAILURE"]
        .map(String::from)
        .to_vec()];
    for one in &all {
        let (directory, error) = (
            one.directory.to_string_lossy(),
            one.error.as_deref().unwrap_or("none"),
        );
        rows.push(vec![
            one.pid.to_string(),
            time(one.every_ms).to_string(),
            format!("{} ago", time(one.age_ms)),
            printable(&directory),
            printable(error),
        ]);
    }
    match all.is_empty() {
        _ if context.json => {
            output::print_json("schedules", serde_json::json!({ "schedules": all }))?
        }
        true => writeln!(io::stdout(), "No process is checkpointed periodically.")?,
        false => table::write_rows(&mut io::stdout(), &rows)?,
    }
    Ok(ExitStatus::Success)
}
