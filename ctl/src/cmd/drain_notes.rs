// SPDX-License-Identifier: GPL-2.0
//! The notes of a drain or a recall: briefly those that may need a decision, and with `-v` all.

use crate::cli::obstacles;
use crate::cmd::table;
use pmig_agent::api::migrate::Remark;
use pmig_core::obstacle;
use pmig_core::obstacle::source;
use pmig_core::obstacle::Obstacle;
use pmig_proto::printable;
use pmig_proto::ObstacleReport;
use pmig_proto::Subject::Tcp;
use pmig_proto::Subject::Udp;
use std::collections::BTreeMap;
use std::io;
use std::io::Write;

/// The notes on sockets that work only while their old host runs.
static CUT_OFF: [&Obstacle; 3] = [
    &source::TIE_LISTENER,
    &source::TIE_CONNECTION,
    &source::TIE_SOCKET,
];

/// The notes that only say what was asked for.
static EXPECTED: [&Obstacle; 3] = [
    &source::SERVICE_MOVES,
    &source::CONTAINER_MOVES,
    &source::TIE_FILES,
];

/// The heading below which a note is listed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Decision,
    Clients,
    Data,
    Detail,
}

impl Subject {
    fn of(note: &ObstacleReport) -> Self {
        let is_among = |all: &[&Obstacle]| all.iter().any(|known| known.code == note.code);
        if obstacles::is_of_data(note) {
            Self::Data
        } else if is_among(&CUT_OFF) {
            Self::Clients
        } else if is_among(&EXPECTED)
            || obstacles::is_routine(note)
            || obstacle::find(&note.code).is_some_and(|row| row.hint.starts_with("nothing to do"))
        {
            Self::Detail
        } else {
            Self::Decision
        }
    }

    fn heading(self) -> &'static str {
        match self {
            Self::Decision => "Notes:",
            Self::Clients => "Forwarded while the old host runs:",
            Self::Data => "Data:",
            Self::Detail => "Details:",
        }
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Note {
    subject: Subject,
    /// Empty for a remark.
    code: String,
    text: String,
    object: String,
    /// Whether `object` is an address that other hosts can connect to.
    is_public: bool,
}

/// Each note once, with the workloads that are known to have it.
#[derive(Default)]
pub(super) struct Notes(BTreeMap<Note, Vec<String>>);

impl Notes {
    /// Adds the notes of one migration. Those of a group have no `job`.
    pub(super) fn add(&mut self, job: Option<&str>, found: &[ObstacleReport], remarks: &[Remark]) {
        let coded = found.iter().filter(|note| !note.refuses()).map(|note| {
            let is_public = match note.subject {
                Some(Tcp(address) | Udp(address)) => !address.ip().is_loopback(),
                _ => false,
            };
            let note = Note {
                subject: Subject::of(note),
                code: note.code.clone(),
                text: note.message.clone(),
                object: note.object.clone(),
                is_public,
            };
            (note, job)
        });
        let uncoded = remarks.iter().map(|remark| {
            let note = Note {
                subject: Subject::Decision,
                code: String::new(),
                text: remark.text.clone(),
                object: String::new(),
                is_public: false,
            };
            (note, remark.member.as_deref().or(job))
        });
        for (note, name) in coded.chain(uncoded) {
            let names = self.0.entry(note).or_default();
            names.extend(name.map(str::to_owned));
            names.dedup();
        }
    }

    /// Drops those that the `plan` has had, and the data, whose sizes have changed since.
    pub(super) fn drop_known(&mut self, plan: &Self) {
        self.0
            .retain(|note, _| note.subject != Subject::Data && !plan.0.contains_key(note));
    }

    /// Returns the forwarded ports that other hosts can connect to.
    pub(super) fn public_ports(&self) -> Vec<&str> {
        let notes = self.0.keys();
        let ports = notes.filter(|note| note.is_public && note.code == source::TIE_LISTENER.code);
        ports.map(|note| note.object.as_str()).collect()
    }

    /// Writes one line for each kind of note that may need a decision, but at most `limit`.
    pub(super) fn write_brief(&self, out: &mut dyn Write, limit: usize) -> io::Result<()> {
        let mut notes = Vec::from_iter(&self.0);
        notes.retain(|(note, _)| note.subject == Subject::Decision);
        let kinds = notes.chunk_by(|(first, _), (second, _)| {
            !first.code.is_empty() && first.code == second.code
        });
        let kinds = Vec::from_iter(kinds);
        for kind in kinds.iter().take(limit) {
            let more = match kind.len() - 1 {
                0 => String::new(),
                count => format!(" (and {count} more like it)"),
            };
            writeln!(out, "Note: {}{more}", line(kind[0]))?;
        }
        match kinds.len().saturating_sub(limit) {
            0 => Ok(()),
            count => writeln!(out, "-v shows {count} more such notes."),
        }
    }

    /// Writes all of them, by subject.
    pub(super) fn write_all(&self, out: &mut dyn Write) -> io::Result<()> {
        let notes = Vec::from_iter(&self.0);
        for section in notes.chunk_by(|(first, _), (second, _)| first.subject == second.subject) {
            writeln!(out, "{}", section[0].0.subject.heading())?;
            for note in section {
                writeln!(out, "  {}", line(*note))?;
            }
        }
        Ok(())
    }
}

fn line((note, names): (&Note, &Vec<String>)) -> String {
    let mut line = match names.is_empty() {
        true => note.text.clone(),
        false => format!("{}: {}", table::some_of(names), note.text),
    };
    if !note.code.is_empty() {
        line += &format!(" [{}]", note.code);
    }
    printable(&line)
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_host::found::Found;

    fn text(write: impl FnOnce(&mut Vec<u8>) -> io::Result<()>) -> String {
        let mut out = Vec::new();
        write(&mut out).expect("a vector");
        String::from_utf8(out).expect("text")
    }

    #[test]
    fn verbose_output_drops_no_note() {
        let all = Vec::from_iter(obstacle::all().map(|row| Found::new(row, "it").report()));
        let mut notes = Notes::default();
        notes.add(None, &all, &[]);
        let printed = text(|out| notes.write_all(out));
        for found in &all {
            let line = format!("{} [{}]", found.message, found.code);
            assert_eq!(printed.contains(&line), !found.refuses(), "{line}");
        }
    }

    #[test]
    fn a_note_of_several_workloads_is_printed_once_without_escapes() {
        let mut notes = Notes::default();
        let remark = |member: Option<&str>| Remark {
            member: member.map(str::to_owned),
            text: "cannot read /\x1b[2J".into(),
        };
        notes.add(Some("make (7)"), &[], &[remark(None)]);
        notes.add(None, &[], &[remark(Some("db.service"))]);
        assert_eq!(
            text(|out| notes.write_brief(out, 1)),
            "Note: make (7), db.service: cannot read /\u{fffd}[2J\n"
        );
    }
}
