// SPDX-License-Identifier: GPL-2.0
//! `pmigctl history`

use std::io;
use std::io::Write;

use pmig_agent::history::History;
use pmig_agent::history::HistoryEntry;
use pmig_agent::history::HistoryRecord;
use pmig_proto::ExitStatus;
use serde::Serialize;
use time::OffsetDateTime;

use crate::cli::output;
use crate::cli::HistoryArgs;
use crate::cmd::context::Context;
use crate::cmd::table;

#[derive(Debug, Serialize)]
struct Outcome {
    migrations: Vec<HistoryEntry>,
}

/// Prints this host's migration history.
pub(super) fn run(context: &Context, arguments: &HistoryArgs) -> anyhow::Result<ExitStatus> {
    let history = History::new(&arguments.state_dir);
    let mut out = io::stdout().lock();
    if arguments.metrics {
        write!(out, "{}", history.metrics()?)?;
    } else if context.json {
        let migrations = history.entries()?;
        output::print_json("history", Outcome { migrations })?;
    } else {
        let rows = Vec::from_iter(history.entries()?.iter().flat_map(rows));
        table::write_rows(&mut out, &rows)?;
    }
    Ok(ExitStatus::Success)
}

/// Returns a row for each workload of a migration. The first has the figures and the reason of all.
fn rows(entry: &HistoryEntry) -> Vec<Vec<String>> {
    let mut first = row(&entry.record);
    first.extend(entry.reason.clone());
    let mut rows = Vec::new();
    for name in &entry.names {
        let mut row = first.clone();
        if !rows.is_empty() {
            row.splice(3.., ["in the same group".to_owned()]);
        }
        row[1] = match name.ends_with(".service") || name.contains(':') || entry.record.pid == 0 {
            true => name.clone(),
            false => table::job(name, entry.record.pid),
        };
        rows.push(row);
    }
    if rows.is_empty() {
        rows.push(first);
    }
    rows
}

/// Returns the table row for one migration.
pub(super) fn row(one: &HistoryRecord) -> Vec<String> {
    let time = OffsetDateTime::from_unix_timestamp(one.time);
    let time = time.map_or_else(|_| String::new(), |time| time.to_string());
    // Drop the nanoseconds and the time zone, which is always UTC.
    let time = time.split('.').next().unwrap_or_default().to_owned();
    let (way, detail) = match one.failure {
        Some(code) if one.arrived => ("failed to arrive from", code.name().to_owned()),
        Some(code) => ("stayed; failed to move to", code.name().to_owned()),
        None if one.arrived => ("came from", String::new()),
        // A note of recovery, which has no figures.
        None if one.total_us == 0 => ("went to", String::new()),
        None => (
            "went to",
            format!(
                "downtime {} ms, {}",
                one.downtime_us.div_ceil(1000),
                table::size(one.bytes)
            ),
        ),
    };
    vec![
        time,
        one.pid.to_string(),
        format!("{way} {}", one.peer),
        detail,
    ]
}
