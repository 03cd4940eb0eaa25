// SPDX-License-Identifier: GPL-2.0
//! `pmigctl ties`, and the ties in the output of other subcommands.

use crate::cli::output;
use crate::cmd::context::Context;
use crate::cmd::table;
use pmig_agent::client::Client;
use pmig_core::obstacle::destination::DATA_SHARED;
use pmig_core::obstacle::destination::DIRECTORY_LOCAL;
use pmig_core::obstacle::source::TIE_FILES;
use pmig_proto::ExitStatus;
use pmig_proto::ObstacleReport;
use pmig_proto::RelayFailure;
use pmig_proto::TieReport;
use pmig_resources::ties::notes::KINDS;
use serde::Serialize;
use serde_json::json;
use std::io;
use std::io::Write;
use std::time::Duration;
use std::time::UNIX_EPOCH;

/// Something that a process will need its home node for.
#[derive(Debug, Serialize)]
pub(super) struct Tie {
    kind: &'static str,
    object: String,
    /// Whether the process survives losing it.
    soft: bool,
}

/// Returns the ties among the notes of a migration.
pub(super) fn among(obstacles: &[ObstacleReport]) -> Vec<Tie> {
    let tie = |note: &ObstacleReport| {
        let (_, kind, soft) = KINDS.iter().find(|(known, ..)| known.code == note.code)?;
        Some(Tie {
            kind,
            object: note.object.clone(),
            soft: *soft,
        })
    };
    // The destination may prefer its own directory.
    let is_declined = |note: &ObstacleReport| {
        let mut local = obstacles
            .iter()
            .filter(|one| [DIRECTORY_LOCAL.code, DATA_SHARED.code].contains(&one.code.as_str()));
        note.code == TIE_FILES.code
            && note.subject.is_some()
            && local.any(|one| one.subject == note.subject)
    };
    obstacles
        .iter()
        .filter(|note| !is_declined(note))
        .filter_map(tie)
        .collect()
}

/// Returns whether a process would lose more than its parent and its terminal with its home node.
pub(super) fn is_hard(relay: &TieReport) -> bool {
    let mut hard = KINDS.iter().filter(|(_, _, soft)| !soft);
    hard.any(|(_, kind, _)| relay.ties.iter().any(|own| own == kind))
}

/// The kinds of a service or container begin with its name.
pub(super) fn is_of_job(relay: &TieReport) -> bool {
    let is_kind = |first: &String| KINDS.iter().any(|(_, kind, _)| first == kind);
    relay.ties.first().is_none_or(is_kind)
}

/// Returns whether it carries connections of a service or container.
pub(super) fn forwards_connections(relay: &TieReport) -> bool {
    relay.ties.iter().any(|kind| kind == "forwarded-connection")
}

pub(super) fn write(out: &mut dyn Write, relays: &[TieReport]) -> io::Result<()> {
    let row = |one: &TieReport| {
        let place = match (one.is_home, one.peer.as_str()) {
            (true, "") => "runs on another host".to_owned(),
            (true, peer) => format!("runs on {peer}"),
            (false, peer) => format!("has its home on {peer}"),
        };
        let link = if one.connected {
            "connected"
        } else {
            "not connected"
        };
        vec![
            format!("  {}", one.pid),
            place,
            link.to_owned(),
            one.ties.join(", "),
        ]
    };
    table::write_rows(out, &relays.iter().map(row).collect::<Vec<_>>())
}

/// Writes the recent failures of relays, if there are any.
pub(super) fn write_failures(out: &mut dyn Write, failures: &[RelayFailure]) -> io::Result<()> {
    if !failures.is_empty() {
        writeln!(out, "Relay failures:")?;
    }
    failures.iter().try_for_each(|one| {
        let time = UNIX_EPOCH + Duration::from_secs(one.time.unsigned_abs());
        let time = humantime::format_rfc3339_seconds(time);
        writeln!(out, "  {time}  {}  {}", one.pid, one.message)
    })
}

/// Lists this host's relays, and their recent failures.
pub(super) fn run(context: &Context) -> anyhow::Result<ExitStatus> {
    let relays = Client::connect(&context.socket)?.ties()?;
    let failures = Client::connect(&context.socket)?.relay_failures()?;
    match (context.json, relays.is_empty()) {
        (true, _) => output::print_json(
            "ties",
            json!({ "relays": relays, "relay_failures": failures }),
        )?,
        (false, true) => writeln!(io::stdout(), "no process has ties from or to this host")?,
        (false, false) => write(&mut io::stdout().lock(), &relays)?,
    }
    if !context.json {
        write_failures(&mut io::stdout().lock(), &failures)?;
    }
    Ok(ExitStatus::Success)
}
