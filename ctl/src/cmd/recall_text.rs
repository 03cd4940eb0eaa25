// SPDX-License-Identifier: GPL-2.0
//! The plan and the result of a recall as text. The other host has worded its findings as the source, so they are turned round.

use crate::cli::obstacles;
use crate::cli::output;
use crate::cmd::drain_notes::Notes;
use crate::cmd::drain_text::MAX_NOTES;
use crate::cmd::table;
use pmig_agent::api::migrate::Remark;
use pmig_agent::api::RecallReport;
use pmig_core::obstacle::source::LISTENER_LEAVES;
use pmig_proto::printable;
use pmig_proto::Failure;
use pmig_proto::ObstacleReport;
use pmig_proto::Side;
use std::io;
use std::io::Write;

/// Writes first what stays away and why, and then a line for each workload that returns.
pub(super) fn write(
    out: &mut dyn Write,
    report: &RecallReport,
    is_plan: bool,
    verbose: bool,
) -> io::Result<()> {
    let workloads = report.workloads.iter();
    let workloads = workloads.map(|own| (own.name.clone(), &own.host, own.failure.as_ref()));
    let jobs = report.jobs.iter().map(|job| {
        let mut name = table::job(&job.name, job.pid);
        if let Some(now) = job.result.iter().find(|now| !is_plan && **now != job.pid) {
            name += &format!(", now {now},");
        }
        (name, &job.host, job.result.as_ref().err())
    });
    let (away, back): (Vec<_>, Vec<_>) = workloads
        .chain(jobs)
        .partition(|(.., failure)| failure.is_some());
    if away.is_empty() && back.is_empty() {
        return writeln!(out, "there is nothing to recall");
    }
    // The members of a group have one failure.
    for group in away.chunk_by(|first, second| (first.1, first.2) == (second.1, second.2)) {
        if let (_, host, Some(failure)) = group[0] {
            let names = Vec::from_iter(group.iter().map(|(name, ..)| name.as_str()));
            write_failure(out, &names, host, failure)?;
        }
    }
    let mut notes = Notes::default();
    for own in &report.notes {
        let host = &own.host;
        let mut found = Vec::from_iter(own.obstacles.iter().map(|note| turned(note, host)));
        // That is what a recall is for.
        found.retain(|note| verbose || note.code != LISTENER_LEAVES.code);
        let remarks = own.notes.iter();
        let remarks = remarks.map(|remark| Remark {
            text: turn(&remark.text, Side::Destination, host),
            ..remark.clone()
        });
        notes.add(None, &found, &Vec::from_iter(remarks));
    }
    if !verbose {
        notes.write_brief(out, if is_plan { MAX_NOTES } else { usize::MAX })?;
    }
    let verb = if is_plan { "can come" } else { "is" };
    for (name, host, _) in back {
        writeln!(out, "{} {verb} back from {host}", printable(&name))?;
    }
    match verbose {
        true => notes.write_all(out),
        false => Ok(()),
    }
}

fn write_failure(
    out: &mut dyn Write,
    names: &[&str],
    host: &str,
    failure: &Failure,
) -> io::Result<()> {
    let headline = output::headline(failure);
    // One without a side is not that of a migration, and has been worded for this host.
    let headline = match failure.side {
        Some(side) => turn(&headline, side, host),
        None => headline,
    };
    let verb = if names.len() == 1 { "stays" } else { "stay" };
    let names = printable(&names.join(", "));
    writeln!(
        out,
        "{names} {verb} on {host}: {headline} [{}]",
        failure.code
    )?;
    let found = Vec::from_iter(failure.obstacles.iter().map(|found| turned(found, host)));
    obstacles::refusals(&found)
        .iter()
        .try_for_each(|refusal| refusal.write(out))
}

fn turned(found: &ObstacleReport, host: &str) -> ObstacleReport {
    ObstacleReport {
        object: turn(&found.object, found.side, host),
        message: turn(&found.message, found.side, host),
        hint: turn(&found.hint, found.side, host),
        // So that it is not marked as the destination's.
        side: Side::Source,
        ..found.clone()
    }
}

/// Rewords a `text` that `side` has written about a migration from `host` to this host.
fn turn(text: &str, side: Side, host: &str) -> String {
    let is_theirs = side != Side::Destination;
    let word = |word: &str| match word.trim_end_matches([' ', ',', ';', ':', ')']) {
        "here" if is_theirs => word.replace("here", &format!("on {host}")),
        _ => word.to_owned(),
    };
    let text = String::from_iter(text.split_inclusive(' ').map(word));
    let text = match is_theirs {
        true => text.replace("this host", host),
        false => text,
    };
    text.replace("the source", host)
        .replace("the destination", "this host")
        .replace(" there,", " here,")
        .replace(" there;", " here;")
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_agent::api::RecallNotes;
    use pmig_agent::api::Recalled;
    use pmig_agent::api::RecalledWorkload;
    use pmig_core::obstacle::destination::PACKAGE_MISSING;
    use pmig_core::obstacle::source::DATA_MOVES;
    use pmig_host::found::Found;

    #[test]
    fn a_recall_is_worded_for_this_host() {
        let refusal = Failure::not_movable(vec![Found::new(&PACKAGE_MISSING, "jq").report()]);
        let workload = |name: &str, failure| RecalledWorkload {
            name: name.into(),
            host: "b".into(),
            failure,
        };
        let report = RecallReport {
            workloads: vec![workload("db", None), workload("web", Some(refusal))],
            jobs: vec![Recalled {
                name: "make".into(),
                pid: 7,
                host: "b".into(),
                result: Ok(8),
            }],
            notes: vec![RecallNotes {
                host: "b".into(),
                obstacles: vec![Found::new(&DATA_MOVES, "/srv").report()],
                ..RecallNotes::default()
            }],
        };
        let [brief, verbose] = [false, true].map(|verbose| {
            let mut out = Vec::new();
            write(&mut out, &report, false, verbose).expect("a vector");
            String::from_utf8(out).expect("text")
        });
        assert!(brief.starts_with("web stays on b: "), "{brief}");
        assert!(brief.contains("this host lacks packages"), "{brief}");
        assert!(!brief.contains("destination"), "{brief}");
        let end = "db is back from b\nmake (7), now 8, is back from b\n";
        assert!(brief.ends_with(end), "{brief}");
        assert!(verbose.contains("is set aside on b "), "{verbose}");
    }
}
