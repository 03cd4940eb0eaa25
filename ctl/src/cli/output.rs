// SPDX-License-Identifier: GPL-2.0
//! Output formats: text, or JSON with a schema number. Results go to stdout, everything else to stderr.

use crate::cli::obstacles::refusals;
use crate::cli::obstacles::write_obstacles;
use pmig_proto::Failure;
use serde::Serialize;
use std::io;
use std::io::Write;

/// Version of the JSON documents. It changes when a field changes its meaning or goes away, not when one is added.
pub(crate) const SCHEMA: u32 = 1;

/// The envelope that `--json` prints.
#[derive(Debug, Serialize)]
pub(crate) struct Document<'a, T: Serialize> {
    /// [`SCHEMA`].
    pub(crate) schema: u32,
    /// The subcommand that ran.
    pub(crate) command: &'a str,
    /// Its result.
    #[serde(flatten)]
    pub(crate) result: T,
}

/// Prints `result` of `command` as one JSON document.
pub(crate) fn print_json<T: Serialize>(command: &str, result: T) -> io::Result<()> {
    let document = Document {
        schema: SCHEMA,
        command,
        result,
    };
    let mut out = io::stdout().lock();
    serde_json::to_writer_pretty(&mut out, &document)?;
    out.write_all(b"\n")
}

/// Prints `failure` as text to stderr, or as a JSON document with an `error` member to stdout.
pub(crate) fn print_failure(command: &str, failure: &Failure, json: bool) -> io::Result<()> {
    #[derive(Serialize)]
    struct Outcome<'a> {
        error: &'a Failure,
    }
    if json {
        return print_json(command, Outcome { error: failure });
    }
    let mut out = io::stderr().lock();
    write!(out, "pmigctl: {} [{}]", headline(failure), failure.code)?;
    let has_sides = !matches!(command, "checkpoint" | "reboot" | "restore" | "slurm");
    if let Some(side) = failure.side.filter(|_| has_sides) {
        write!(out, " on the {side}")?;
    }
    if !failure.phase.is_empty() {
        write!(out, " in phase {}", failure.phase)?;
    }
    // Other subcommands touch no process, so there is no owner to report.
    if matches!(command, "migrate" | "drain" | "resolve") {
        write!(out, "; process: {}", failure.owner)?;
    }
    writeln!(out)?;
    write_obstacles(&mut out, &failure.obstacles, &[])
}

/// Returns the failure's message as it stands above its refusals: it does not repeat one, and it counts causes.
pub(crate) fn headline(failure: &Failure) -> String {
    let (message, causes) = (failure.message.as_str(), refusals(&failure.obstacles));
    let counted = message
        .strip_suffix(" obstacles")
        .and_then(|rest| rest.rsplit_once(": "));
    match (counted, causes.as_slice()) {
        (_, []) => message.to_owned(),
        (Some((start, _)), [_]) => start.to_owned(),
        (Some((start, _)), _) => format!("{start}: {} obstacles", causes.len()),
        (None, [cause, ..]) => {
            let start = message.strip_suffix(&format!(": {}", cause.first.message));
            start.unwrap_or(message).to_owned()
        }
    }
}
