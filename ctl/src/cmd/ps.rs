// SPDX-License-Identifier: GPL-2.0
//! `pmigctl ps`

use std::io;
use std::io::Write;

use pmig_agent::api::cluster::MovedProcess;
use pmig_agent::client::Client;
use pmig_proto::ExitStatus;
use serde_json::json;

use super::context::Context;
use super::table;
use crate::cli::output;

pub(super) const HEADER: [&str; 9] = [
    "PID", "USER", "HOME", "HOST", "MOVES", "TIME", "RSS", "TIES", "COMMAND",
];

pub(super) fn row(one: &MovedProcess) -> Vec<String> {
    vec![
        one.pid.to_string(),
        one.user.clone(),
        one.home.clone(),
        one.host.clone(),
        one.moves.to_string(),
        format!("{}:{:02}", one.cpu_ms / 60_000, one.cpu_ms / 1000 % 60),
        table::size(one.resident_bytes),
        table::list(&one.ties),
        one.command.clone(),
    ]
}

/// Lists the moved processes. Fails if a host is missing from the list, so that scripts notice.
pub(super) fn run(context: &Context) -> anyhow::Result<ExitStatus> {
    let all = Client::connect(&context.socket)?.processes()?;
    if context.json {
        let missing: Vec<_> = all
            .missing
            .iter()
            .map(|(node, error)| json!({ "node": node, "error": error }))
            .collect();
        output::print_json(
            "ps",
            json!({ "processes": all.processes, "missing": missing }),
        )?;
    } else {
        table::print(&HEADER, all.processes.iter().map(row))?;
        for (node, failure) in &all.missing {
            writeln!(
                io::stderr(),
                "pmigctl: {node} is not included: {} [{}]",
                failure.message,
                failure.code
            )?;
        }
    }
    Ok(all
        .missing
        .first()
        .map_or(ExitStatus::Success, |(_, failure)| failure.exit_status()))
}
