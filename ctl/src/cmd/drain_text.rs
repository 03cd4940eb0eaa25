// SPDX-License-Identifier: GPL-2.0
//! The plan and the result of a drain as text: first what needs a decision, then a line for each workload.

use crate::cli::obstacles;
use crate::cmd::drain_notes::Notes;
use crate::cmd::table;
use pmig_drain::report::DrainReport;
use pmig_drain::report::Item;
use pmig_drain::report::Outcome;
use pmig_proto::printable;
use pmig_proto::FailureCode;
use pmig_proto::ObstacleReport;
use std::collections::BTreeSet;
use std::io;
use std::io::Write;

/// How many lines of notes a plan has without `-v`.
pub(super) const MAX_NOTES: usize = 5;

/// Writes a plan. `warnings` are further lines that need a decision.
pub(super) fn write_plan(
    out: &mut dyn Write,
    report: &DrainReport,
    warnings: &[String],
    verbose: bool,
) -> io::Result<()> {
    writeln!(
        out,
        "Drain{}: {} to move{}, {} cannot be moved",
        destinations(report),
        report.moved(),
        saved(report, "to save"),
        report.stayed()
    )?;
    write_problems(out, report)?;
    write_daemons(
        out,
        report,
        |item| item.is_unselected_daemon,
        "These services stop with this host, unless you add --system or --service UNIT",
    )?;
    write_daemons(
        out,
        report,
        |item| !item.is_unselected_daemon,
        "These are excepted, or belong to the host and move only with --service UNIT",
    )?;
    for warning in warnings {
        writeln!(out, "{}", printable(warning))?;
    }
    let notes = notes_of(report);
    let ports = notes.public_ports();
    if !ports.is_empty() {
        writeln!(
            out,
            "While this host is down, clients reach these only at a service address ([addresses] in pmig.toml): {}",
            table::some_of(&ports)
        )?;
    }
    if !verbose {
        notes.write_brief(out, MAX_NOTES)?;
        write_rows(out, report)?;
        return writeln!(out, "-v also lists the data, and all notes.");
    }
    write_rows(out, report)?;
    notes.write_all(out)
}

/// Writes a result, without the notes of a `plan` that has been printed.
pub(super) fn write_result(
    out: &mut dyn Write,
    report: &DrainReport,
    plan: Option<&DrainReport>,
    verbose: bool,
) -> io::Result<()> {
    writeln!(
        out,
        "Drained{}: {} moved{}, {} stayed",
        destinations(report),
        report.moved(),
        saved(report, "saved"),
        report.stayed()
    )?;
    write_problems(out, report)?;
    let mut notes = notes_of(report);
    if let Some(plan) = plan {
        notes.drop_known(&notes_of(plan));
    }
    if !verbose {
        notes.write_brief(out, usize::MAX)?;
    }
    write_rows(out, report)?;
    match verbose {
        true => notes.write_all(out),
        false => Ok(()),
    }
}

fn destinations(report: &DrainReport) -> String {
    match report.destinations.as_slice() {
        [] => String::new(),
        all => format!(" to {}", all.join(", ")),
    }
}

fn saved(report: &DrainReport, words: &str) -> String {
    match report.saved() {
        0 => String::new(),
        count => format!(", {count} {words}"),
    }
}

/// A job has its PID too, which `--except` takes.
fn name_of(item: &Item) -> String {
    let job = |command| format!("{} ({})", table::shortened(command, 40), item.pid);
    printable(&match &item.workload {
        Some(name) => name.clone(),
        None if !item.command.is_empty() => job(&item.command),
        None if !item.name.is_empty() => job(&item.name),
        None => item.pid.to_string(),
    })
}

fn notes_of(report: &DrainReport) -> Notes {
    let mut notes = Notes::default();
    for item in &report.processes {
        if matches!(
            item.outcome,
            Outcome::WouldMove | Outcome::Moved { .. } | Outcome::Saved { .. }
        ) {
            let job = item.workload.is_none().then(|| name_of(item));
            notes.add(job.as_deref(), &item.obstacles, &item.notes);
        }
    }
    notes
}

/// Writes each refusal and failure once, below the names of the workloads that have it.
fn write_problems(out: &mut dyn Write, report: &DrainReport) -> io::Result<()> {
    let mut problems: Vec<(Vec<String>, Vec<u8>)> = Vec::new();
    for item in &report.processes {
        let (name, mut text) = (name_of(item), Vec::new());
        match &item.outcome {
            Outcome::Failed { failure } if failure.code != FailureCode::Deadline => writeln!(
                text,
                "  {} [{}]; process: {}",
                printable(&failure.message),
                failure.code,
                failure.owner
            )?,
            _ => {}
        }
        let found = item.obstacles.iter().cloned();
        let found = Vec::from_iter(found.map(ObstacleReport::without_member));
        for refusal in obstacles::refusals(&found) {
            refusal.write(&mut text)?;
        }
        match problems.iter_mut().find(|(_, known)| *known == text) {
            Some((names, _)) => names.push(name),
            None if text.is_empty() => {}
            None => problems.push((vec![name], text)),
        }
    }
    for (names, text) in problems {
        writeln!(out, "Cannot move {}:", table::some_of(&names))?;
        out.write_all(&text)?;
    }
    let members = |outcome| {
        let items = report.processes.iter();
        let items = items.filter(move |item| item.outcome == outcome);
        items.filter_map(|item| item.workload.as_ref())
    };
    let flags = Vec::from_iter(members(Outcome::Refused).map(|name| format!("--except {name}")));
    if !flags.is_empty() && members(Outcome::NotTried).next().is_some() {
        writeln!(
            out,
            "Services and containers move together or not at all. To move the others, add: {}",
            flags.join(" ")
        )?;
    }
    Ok(())
}

/// Names the services that are left alone and that `is_meant` selects.
fn write_daemons(
    out: &mut dyn Write,
    report: &DrainReport,
    is_meant: fn(&Item) -> bool,
    heading: &str,
) -> io::Result<()> {
    let units: BTreeSet<&str> = report
        .processes
        .iter()
        .filter(|item| matches!(item.outcome, Outcome::LeftAlone { .. }) && is_meant(item))
        .filter_map(|item| Some(item.workload.as_ref()?.trim_end_matches(".service")))
        .collect();
    match units.is_empty() {
        true => Ok(()),
        false => writeln!(out, "{heading}: {}", Vec::from_iter(units).join(" ")),
    }
}

fn write_rows(out: &mut dyn Write, report: &DrainReport) -> io::Result<()> {
    let rows = report.processes.iter().filter_map(row);
    table::write_rows(out, &Vec::from_iter(rows))
}

/// Returns `None` for what is skipped by default, which is most of a host.
fn row(item: &Item) -> Option<Vec<String>> {
    let to = item.destination.as_deref().unwrap_or_default();
    let (word, detail) = match &item.outcome {
        Outcome::WouldMove => {
            let plan = |time: u64| format!("to {to}, downtime about {} ms", time.div_ceil(1000));
            ("move", item.estimate_us.map(plan).unwrap_or_default())
        }
        Outcome::Moved {
            destination_pid,
            downtime_us,
        } => {
            let pid = match item.workload.is_some() || *destination_pid == item.pid {
                true => String::new(),
                false => format!(" as {destination_pid}"),
            };
            let downtime = downtime_us.div_ceil(1000);
            ("moved", format!("to {to}{pid}, downtime {downtime} ms"))
        }
        Outcome::WouldSave => ("save", "no destination takes it".to_owned()),
        Outcome::Saved { path } => ("saved", format!("to {path}")),
        Outcome::Failed { failure } if failure.code == FailureCode::Deadline => {
            ("stays", failure.message.clone())
        }
        Outcome::Refused => ("stays", "refused".to_owned()),
        Outcome::Failed { failure } => ("failed", failure.code.to_string()),
        Outcome::Gone => ("exited", "before its turn".to_owned()),
        Outcome::NotTried if item.workload.is_some() => ("stays", "with its group".to_owned()),
        Outcome::NotTried => ("stays", "not tried after the failure above".to_owned()),
        Outcome::LeftAlone { .. } => return None,
    };
    let size = table::size(item.resident_bytes);
    Some(vec![format!("  {word}"), name_of(item), size, detail])
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_core::obstacle;
    use pmig_core::obstacle::destination::PACKAGE_MISSING;
    use pmig_host::found::Found;
    use pmig_host::process::ProcessFacts;

    /// Seven services, each with every note that exists.
    fn server() -> DrainReport {
        let service = |number: u32| {
            let address = format!("0.0.0.0:{number}");
            let subject = address.parse().ok().map(pmig_proto::Subject::Tcp);
            let found = obstacle::all()
                .map(|row| Found::new(row, format!("TCP {address}")).about(subject.clone()));
            let notes = found.filter(|found| !found.refuses());
            let process = ProcessFacts {
                pid: 31330 + number,
                ..ProcessFacts::default()
            };
            let notes = notes.map(|note| note.report()).collect();
            let mut item = Item::new(&process, Outcome::WouldMove, notes);
            item.workload = Some(format!("s{number}.service"));
            item
        };
        DrainReport {
            destinations: vec!["b".into()],
            dry_run: true,
            processes: (1..=7).map(service).collect(),
        }
    }

    fn plan(report: &DrainReport) -> String {
        let mut out = Vec::new();
        write_plan(&mut out, report, &["one".into(), "two".into()], false).expect("a vector");
        String::from_utf8(out).expect("text")
    }

    #[test]
    fn a_plan_is_short_and_begins_with_what_needs_a_decision() {
        let mut report = server();
        let mut refusal = Found::new(&PACKAGE_MISSING, "exim4").report();
        refusal.set_member("s7.service");
        report.processes[5].outcome = Outcome::NotTried;
        (report.processes[6].outcome, report.processes[6].obstacles) =
            (Outcome::Refused, vec![refusal]);
        let text = plan(&report);
        let lines = Vec::from_iter(text.lines());
        assert!(lines.len() <= 25 && !text.contains("3133"), "{text}");
        assert_eq!(lines[1], "Cannot move s7.service:");
        assert!(lines[2].contains("[package-missing]"), "{text}");
        assert!(lines[4].ends_with("--except s7.service"), "{text}");
        assert!(text.contains("pmig.toml): TCP 0.0.0.0:1, "), "{text}");
        for (row, number) in lines[lines.len() - 8..].iter().zip(1..=7) {
            assert!(row.contains(&format!(" s{number}.service ")), "{text}");
        }
    }

    #[test]
    fn a_refusal_of_the_whole_group_is_said_once() {
        let mut report = server();
        for item in &mut report.processes {
            let refusal = Found::new(&PACKAGE_MISSING, "libc6").report();
            (item.outcome, item.obstacles) = (Outcome::Refused, vec![refusal]);
        }
        assert_eq!(plan(&report).matches("[package-missing]").count(), 1);
    }
}
