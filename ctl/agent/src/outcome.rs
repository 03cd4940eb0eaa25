// SPDX-License-Identifier: GPL-2.0
//! Outcomes that cross a connection, and their encodings. Released messages cannot get fields, so later facts travel in them
//! as notes or as a phase. Only this file knows that.

use crate::api::RecallNotes;
use crate::api::RelayFailure;
use pmig_core::obstacle::destination::SHARE_SERVED;
use pmig_core::obstacle::source::FILE_NOT_COPIED;
use pmig_host::found::Found;
use pmig_proto::printable;
use pmig_proto::MigrationReport;
use pmig_proto::ObstacleReport;
use pmig_proto::PagesSent;
use pmig_proto::Ready;
use pmig_proto::CAME_HOME;

/// Stands between the name and the PID in the note on a member of a group.
const RUNS_AS: &str = " runs there as ";

/// Follows the name in the note on a member of a group that has passed a dry run.
pub(crate) const IS_MOVABLE: &str = " can be moved";

/// Begins a destination's note that is an object of `share-served`.
pub(crate) const SERVED: &str = "the home node serves ";

/// Drops those of these `notes` that the admission's `obstacles` have.
pub(crate) fn drop_served(mut notes: Vec<String>, obstacles: &[ObstacleReport]) -> Vec<String> {
    for known in obstacles.iter().filter(|one| one.code == SHARE_SERVED.code) {
        notes.retain(|note| note.strip_prefix(SERVED) != Some(&known.object));
    }
    notes
}

/// Begins a source's note that is an object of `file-not-copied`.
const SKIPPED: &str = "not copied: ";

pub(crate) fn encode_skipped(objects: &[String]) -> Vec<String> {
    objects
        .iter()
        .map(|object| format!("{SKIPPED}{object}"))
        .collect()
}

/// Adds such `notes` to the survey's `obstacles`, unless those have them. Returns the other notes.
pub(crate) fn decode_skipped(
    mut notes: Vec<String>,
    obstacles: &mut Vec<ObstacleReport>,
) -> Vec<String> {
    for object in notes.iter().filter_map(|note| note.strip_prefix(SKIPPED)) {
        let new = Found::new(&FILE_NOT_COPIED, object).report();
        if !obstacles.iter().any(|known| known.message == new.message) {
            obstacles.push(new);
        }
    }
    notes.retain(|note| !note.starts_with(SKIPPED));
    notes
}

/// The outcome of pre-copy on the destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Precopied {
    Pages(u64),
    /// All memory has to be sent again.
    Discarded,
}

impl Precopied {
    pub(crate) fn encode(self) -> PagesSent {
        let pages = match self {
            Self::Pages(pages) => pages,
            // Any number but the source's own tells it so.
            Self::Discarded => u64::MAX,
        };
        PagesSent { pages }
    }
}

/// Restored processes that are ready to run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rebuilt {
    /// The PID of the first on the destination.
    pub(crate) pid: u32,
    /// What will be different there.
    pub(crate) notes: Vec<String>,
    /// Whether they have taken their deputy's place.
    pub(crate) came_home: bool,
}

impl Rebuilt {
    pub(crate) fn encode(mut self) -> Ready {
        self.notes
            .extend(self.came_home.then(|| CAME_HOME.to_owned()));
        Ready {
            pid: self.pid,
            notes: self.notes,
        }
    }

    pub(crate) fn decode(Ready { pid, mut notes }: Ready) -> Self {
        let came_home = notes.extract_if(.., |note| note == CAME_HOME).count() != 0;
        Self {
            pid,
            notes,
            came_home,
        }
    }

    /// Returns all that the user is told, safe to print.
    pub(crate) fn describe(&self) -> Vec<String> {
        let notes = self.clone().encode().notes;
        notes.iter().map(|note| printable(note)).collect()
    }
}

/// A successful migration or dry run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Migrated {
    /// What every release reports.
    pub report: MigrationReport,
    /// For how long threads have waited for pages after the thaw; 0 if that is not known.
    pub page_wait_us: u64,
    /// What has gone wrong with its relay since the commit.
    pub relay_failures: Vec<String>,
    /// The name of each member of its group, and its PID on the destination.
    pub members: Vec<(String, u32)>,
    /// The names of its services and containers. Only the source's agent knows them.
    pub workloads: Vec<String>,
}

impl Migrated {
    pub(crate) fn encode(mut self) -> MigrationReport {
        let members = self
            .members
            .iter()
            .map(|(name, pid)| format!("{name}{RUNS_AS}{pid}"));
        self.report.notes.splice(..0, members);
        let note = |message| format!("{}{message}", RelayFailure::NOTE);
        self.report
            .notes
            .extend(self.relay_failures.iter().map(note));
        if self.page_wait_us != 0 {
            self.report.set_page_wait(self.page_wait_us);
        }
        self.report
    }

    /// Decodes an agent's reply. Members and relay failures stay among the notes too, where users read them.
    pub fn decode(mut report: MigrationReport) -> Self {
        let message = |note: &String| Some(note.strip_prefix(RelayFailure::NOTE)?.to_owned());
        Self {
            page_wait_us: report.take_page_wait().unwrap_or(0),
            relay_failures: report.notes.iter().filter_map(message).collect(),
            members: report
                .notes
                .iter()
                .filter_map(|note| member(note))
                .collect(),
            workloads: Vec::new(),
            report,
        }
    }

    /// Returns the notes without a code, except those that only list the members.
    pub(crate) fn remarks(&self) -> Vec<String> {
        let notes = self.report.notes.iter();
        notes
            .filter(|note| member(note).is_none() && !note.ends_with(IS_MOVABLE))
            .cloned()
            .collect()
    }
}

/// Returns the notes in the `report` of another `host`, safe to print.
pub(crate) fn recall_notes(host: &str, report: MigrationReport) -> RecallNotes {
    let migrated = Migrated::decode(report);
    let notes = migrated
        .remarks()
        .iter()
        .map(|note| printable(note))
        .collect();
    let obstacles = migrated.report.obstacles.into_iter();
    RecallNotes {
        host: printable(host),
        pid: migrated.report.destination_pid,
        obstacles: obstacles.map(ObstacleReport::sanitized).collect(),
        notes,
    }
}

fn member(note: &str) -> Option<(String, u32)> {
    let (name, pid) = note.split_once(RUNS_AS)?;
    Some((name.to_owned(), pid.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_homecoming_travels_as_a_note() {
        let rebuilt = Rebuilt {
            pid: 7,
            notes: vec!["other".to_owned()],
            came_home: true,
        };
        let ready = rebuilt.clone().encode();
        assert_eq!(ready.notes, ["other", CAME_HOME]);
        assert_eq!(Rebuilt::decode(ready), rebuilt);
    }

    #[test]
    fn later_facts_travel_in_a_released_report() {
        let migrated = Migrated {
            page_wait_us: 9,
            relay_failures: vec!["lost".to_owned()],
            members: vec![("db".to_owned(), 7)],
            ..Migrated::default()
        };
        let report = migrated.encode();
        assert_eq!(report.phases[0].phase, "page-wait");
        assert_eq!(report.notes, ["db runs there as 7", "relay failure: lost"]);
        let decoded = Migrated::decode(report);
        assert_eq!((decoded.page_wait_us, decoded.report.phases.len()), (9, 0));
        assert_eq!(decoded.relay_failures, ["lost"]);
        assert_eq!(decoded.members, [("db".to_owned(), 7)]);
    }
}
