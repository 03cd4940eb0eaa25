// SPDX-License-Identifier: GPL-2.0
//! `pmigctl status`

use crate::cli::output;
use crate::cmd::context::Context;
use crate::cmd::set_aside;
use crate::cmd::table;
use crate::cmd::ties;
use pmig_agent::api::Away;
use pmig_agent::client::Client;
use pmig_agent::reboot::away;
use pmig_agent::reboot::outcome::Outcome;
use pmig_proto::ExitStatus;
use pmig_proto::Forwarding;
use pmig_proto::RelayFailure;
use pmig_proto::StatusReport;
use pmig_switchover::Conflict;
use serde::Serialize;
use std::io;
use std::io::Write;

/// Prints the agent's status. Fails if a migration is in doubt, so that scripts notice.
pub(super) fn run(context: &Context) -> anyhow::Result<ExitStatus> {
    let report = Client::connect(&context.socket)?.status()?;
    let relay_failures = Client::connect(&context.socket)?.relay_failures()?;
    let away = Client::connect(&context.socket)?.away();
    // A damaged record must not hide what is in doubt.
    let away = away.unwrap_or_else(|failure| {
        eprintln!("pmigctl: cannot tell what is away: {failure}");
        Vec::new()
    });
    let conflicts = set_aside::conflicts()?;
    let (reboot, twin) = (Outcome::read()?, away::Away::current()?);
    if context.json {
        #[derive(Serialize)]
        struct WithFailures<'a> {
            #[serde(flatten)]
            report: &'a StatusReport,
            #[serde(skip_serializing_if = "Vec::is_empty")]
            relay_failures: Vec<RelayFailure>,
            #[serde(skip_serializing_if = "Vec::is_empty")]
            conflicts: Vec<Conflict>,
            #[serde(skip_serializing_if = "Vec::is_empty")]
            away: Vec<Away>,
            #[serde(skip_serializing_if = "Option::is_none")]
            reboot: Option<Outcome>,
            #[serde(skip_serializing_if = "Option::is_none")]
            twin_on: Option<String>,
        }
        let report = &report;
        output::print_json(
            "status",
            WithFailures {
                report,
                relay_failures,
                conflicts,
                away,
                reboot,
                twin_on: twin.map(|twin| twin.spare),
            },
        )?;
    } else {
        if let Some(twin) = twin {
            let (spare, age) = (&twin.spare, humantime::format_duration(twin.age()));
            writeln!(io::stdout(), "This host's work has been in its twin on {spare} for {age}. `pmigctl reboot --recall` brings it back.")?;
        }
        write!(io::stdout(), "{}", reboot.unwrap_or_default())?;
        write(&mut io::stdout(), &report)?;
        write_away(&mut io::stdout(), &away)?;
        ties::write_failures(&mut io::stdout(), &relay_failures)?;
        for conflict in conflicts {
            writeln!(io::stdout(), "conflict {conflict}: {}", conflict.remedy())?;
        }
    }
    Ok(if report.in_doubt.is_empty() {
        ExitStatus::Success
    } else {
        ExitStatus::InDoubt
    })
}

/// Writes a line for each workload that has left.
pub(super) fn write_away(out: &mut dyn Write, all: &[Away]) -> io::Result<()> {
    let row = |away: &Away| {
        let name = away
            .pid
            .map_or(away.name.clone(), |pid| table::job(&away.name, pid));
        let forwarding = match &away.forwarding {
            Forwarding::None => String::new(),
            Forwarding::Works => "clients are forwarded".to_owned(),
            Forwarding::Broken(cause) => format!("clients are NOT forwarded: {cause}"),
        };
        vec![format!("  {name}"), format!("on {}", away.host), forwarding]
    };
    for (is_recallable, heading) in [
        (true, "Away until `pmigctl undrain --recall`:"),
        (false, "Moved away:"),
    ] {
        let own = all
            .iter()
            .filter(|away| away.is_recallable == is_recallable);
        let rows = Vec::from_iter(own.map(row));
        if !rows.is_empty() {
            writeln!(out, "{heading}")?;
            table::write_rows(out, &rows)?;
        }
    }
    Ok(())
}

/// Returns one word for whether a host accepts migrations.
pub(super) fn state(report: &StatusReport) -> &'static str {
    match (report.stopping, report.drained) {
        (true, _) => "stopping",
        (_, true) => "drained",
        _ => "ready",
    }
}

/// Writes the report as text.
pub(super) fn write(out: &mut dyn Write, report: &StatusReport) -> io::Result<()> {
    writeln!(out, "agent {}, {}", report.agent, state(report))?;
    if report.active.is_empty() && report.in_doubt.is_empty() && report.sessions.is_empty() {
        writeln!(out, "no active migrations")?;
    }
    for active in &report.active {
        let moved = match active.total_bytes {
            0 => String::new(),
            total => format!(
                ", {} of {}",
                table::size(active.done_bytes),
                table::size(total)
            ),
        };
        writeln!(
            out,
            "active   {} {} process {} with {}, phase {}{moved}, for {} ms",
            active.migration, active.role, active.pid, active.peer, active.phase, active.age_ms
        )?;
    }
    for doubt in &report.in_doubt {
        writeln!(
            out,
            "in doubt {} {} process {} with {}, {}, queried {} times: {}",
            doubt.migration,
            doubt.role,
            doubt.pid,
            doubt.peer,
            if doubt.copy_here {
                "a frozen copy is here"
            } else {
                "no copy is here"
            },
            doubt.attempts,
            doubt.last_error
        )?;
    }
    for session in &report.sessions {
        writeln!(
            out,
            "session  {} of {} {} {}, process {}, {} threads parked{}",
            session.session,
            session.migration,
            session.role,
            session.state,
            session.pid,
            session.threads,
            if session.owned {
                ""
            } else {
                ", without an owner"
            }
        )?;
    }
    Ok(())
}
