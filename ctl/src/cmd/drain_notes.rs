// SPDX-License-Identifier: GPL-2.0
//! The notes of a drain: all that `migrate` and `checkpoint` would print, by subject.

use crate::cli::obstacles;
use crate::cmd::table;
use pmig_agent::drain::report::Item;
use pmig_agent::drain::report::Outcome;
use pmig_core::obstacle::source;
use pmig_core::obstacle::Obstacle;
use pmig_proto::printable;
use pmig_proto::ObstacleReport;
use std::collections::BTreeMap;
use std::io;
use std::io::Write;

/// The notes on sockets that work only while this host runs.
static CUT_OFF: [&Obstacle; 4] = [
    &source::TIE_LISTENER,
    &source::TIE_CONNECTION,
    &source::TIE_SOCKET,
    &source::LISTENER_LEAVES,
];

/// The heading below which a note is listed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Data,
    Unsaved,
    Clients,
    Other,
}

impl Subject {
    /// Returns `None` for what `migrate` prints only with `-v`, and for data that the plan has listed.
    fn of(note: &ObstacleReport, is_plan: bool) -> Option<Self> {
        if note.refuses() || obstacles::is_routine(note) {
            None
        } else if obstacles::is_of_data(note) {
            is_plan.then_some(Self::Data)
        } else if note.code == source::DATA_UNSAVED.code {
            Some(Self::Unsaved)
        } else if CUT_OFF.iter().any(|known| known.code == note.code) {
            Some(Self::Clients)
        } else {
            Some(Self::Other)
        }
    }

    fn heading(self) -> &'static str {
        match self {
            Self::Data => "Data:",
            Self::Unsaved => "Data that stays on this host's disks:",
            Self::Clients => "The shutdown cuts off the clients of these. Those of a service address ([addresses] in pmig.toml) keep working:",
            Self::Other => "Notes:",
        }
    }
}

/// Writes each note once, with the PIDs of the jobs that have it. The notes of a group name their members themselves.
pub(super) fn write(out: &mut dyn Write, items: &[Item]) -> io::Result<()> {
    let notes = items.iter().flat_map(|item| {
        let job = item.workload.is_none().then_some(item.pid);
        notes_of(&item.outcome, &item.obstacles, &item.notes).map(move |note| (note, job))
    });
    write_grouped(out, notes)
}

/// A subject, a code and a text.
type Note<'a> = (Subject, &'a str, &'a str);

fn notes_of<'a>(
    outcome: &Outcome,
    obstacles: &'a [ObstacleReport],
    remarks: &'a [String],
) -> impl Iterator<Item = Note<'a>> {
    let (leaves, is_plan) = match outcome {
        Outcome::WouldMove => (true, true),
        Outcome::Moved { .. } | Outcome::Saved { .. } => (true, false),
        _ => (false, false),
    };
    let coded = obstacles.iter().filter_map(move |note| {
        Subject::of(note, is_plan).map(|subject| (subject, &*note.code, &*note.message))
    });
    let uncoded = remarks.iter().map(|text| (Subject::Other, "", &**text));
    coded.chain(uncoded).filter(move |_| leaves)
}

fn write_grouped<'a>(
    out: &mut dyn Write,
    notes: impl Iterator<Item = (Note<'a>, Option<u32>)>,
) -> io::Result<()> {
    let mut jobs = BTreeMap::<Note<'_>, Vec<String>>::new();
    for (note, job) in notes {
        let pids = jobs.entry(note).or_default();
        pids.extend(job.map(|pid| pid.to_string()));
        pids.dedup();
    }
    let notes = Vec::from_iter(jobs);
    for section in notes.chunk_by(|(first, _), (second, _)| first.0 == second.0) {
        let row = |((_, code, text), pids): &(Note<'_>, Vec<String>)| {
            let text = match pids.is_empty() {
                true => (*text).to_owned(),
                false => format!("{}: {text}", pids.join(", ")),
            };
            vec![format!("  {code}"), printable(&text)]
        };
        writeln!(out, "{}", section[0].0 .0.heading())?;
        table::write_rows(out, &Vec::from_iter(section.iter().map(row)))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_core::obstacle;
    use pmig_host::found::Found;

    const MOVED: Outcome = Outcome::Moved {
        destination_pid: 1,
        downtime_us: 1,
    };

    fn text<'a>(notes: impl Iterator<Item = (Note<'a>, Option<u32>)>) -> String {
        let mut out = Vec::new();
        write_grouped(&mut out, notes).expect("a vector");
        String::from_utf8(out).expect("text")
    }

    #[test]
    fn no_note_that_migrate_prints_is_dropped() {
        let all = obstacle::all().map(|obstacle| Found::new(obstacle, "it").report());
        let notes =
            Vec::from_iter(all.filter(|note| !note.refuses() && !obstacles::is_routine(note)));
        let saved = Outcome::Saved { path: "/f".into() };
        for outcome in [Outcome::WouldMove, MOVED, saved] {
            let printed = text(notes_of(&outcome, &notes, &[]).map(|note| (note, None)));
            for note in &notes {
                let is_due = outcome == Outcome::WouldMove || !obstacles::is_of_data(note);
                assert_eq!(printed.contains(&note.message), is_due, "{}", note.code);
            }
        }
        assert_eq!(notes_of(&Outcome::Refused, &notes, &[]).count(), 0);
    }

    #[test]
    fn a_note_of_several_jobs_is_printed_once_without_escapes() {
        let remarks = ["cannot read /\x1b[2J".to_owned()];
        let of = |pid| notes_of(&MOVED, &[], &remarks).map(move |note| (note, Some(pid)));
        let printed = text(of(7).chain(of(8)));
        assert_eq!(
            Vec::from_iter(printed.lines().map(str::trim)),
            ["Notes:", "7, 8: cannot read /\u{fffd}[2J"]
        );
    }
}
