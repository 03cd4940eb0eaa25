// SPDX-License-Identifier: GPL-2.0
//! The log of finished migrations, for users and monitoring: one JSON document per line, oldest first. Correctness does
//! not depend on it. Each line has its own schema, so versions can append to one file; unreadable lines are reported,
//! skipped and left in the file.

use std::fmt::Write as _;
use std::fs;
use std::fs::File;
use std::fs::OpenOptions;
use std::io;
use std::io::ErrorKind;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::time::Duration;

use pmig_memory::strategy::BULK_BYTES;
use pmig_proto::printable;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::MigrationReport;
use pmig_proto::Role;
use pmig_proto::Schema;
use pmig_proto::SchemaError;
use pmig_proto::Target;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::sync::lock;
use serde::Deserialize;
use serde::Serialize;
use time::OffsetDateTime;

/// File name in the state directory. The rotated file has the extension `old`.
const FILE_NAME: &str = "history";
const SCHEMA: Schema = Schema(1);
/// The file is rotated when it exceeds this size.
const ROTATE_BYTES: u64 = 1024 * 1024;

/// The record of a finished migration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryRecord {
    /// When it ended, in seconds since the Unix epoch.
    pub time: i64,
    /// Its ID, if one had been assigned.
    pub migration: Option<MigrationId>,
    /// The PID on this host.
    pub pid: u32,
    /// The other host.
    pub peer: String,
    /// Whether this host was the destination.
    pub arrived: bool,
    /// Why it failed, if it did.
    pub failure: Option<FailureCode>,
    /// Downtime in microseconds. Only the source knows it.
    pub downtime_us: u64,
    /// Total migration time in microseconds.
    pub total_us: u64,
    /// Bytes sent.
    pub bytes: u64,
}

impl HistoryRecord {
    /// Creates the record of a migration that ends now.
    pub fn now(pid: u32, peer: &str, role: Role) -> Self {
        Self {
            time: OffsetDateTime::now_utc().unix_timestamp(),
            pid,
            peer: peer.to_owned(),
            arrived: role == Role::Destination,
            ..Self::default()
        }
    }

    /// Creates the record of an outgoing migration from its `result`.
    pub fn of(pid: u32, peer: &str, result: &Result<MigrationReport, Failure>) -> Self {
        let now = Self::now(pid, peer, Role::Source);
        match result {
            Ok(report) => Self {
                pid: report.pid,
                downtime_us: report.downtime_us,
                total_us: report.total_us,
                bytes: report.bytes,
                ..now
            },
            Err(failure) => Self {
                failure: Some(failure.code),
                ..now
            },
        }
    }
}

/// A record with what its stored form has no room for.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HistoryEntry {
    /// The migration.
    #[serde(flatten)]
    pub record: HistoryRecord,
    /// Why the agent has chosen it or its destination, or what it has left behind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The services and containers that it has moved, or the command name of a job.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
}

/// Returns what people call `target`: its name, or the command name of a process. It is empty if that cannot be read, and the
/// PID is shown alone.
pub(crate) fn name_of(target: &Target) -> String {
    printable(&match target {
        Target::Process(pid) => {
            let comm = fs::read(procfs::path::of(pid, "comm")).unwrap_or_default();
            String::from_utf8_lossy(&comm).trim_end().to_owned()
        }
        Target::Unit(name) => name.clone(),
        other => other.to_string(),
    })
}

/// How long this host's migrations take.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MigrationTimes {
    fixed: Duration,
    bytes_per_second: f64,
}

impl MigrationTimes {
    pub(crate) fn of(&self, bytes: u64) -> Duration {
        self.fixed + Duration::from_secs_f64(bytes as f64 / self.bytes_per_second.max(1e3))
    }
}

/// The exported counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Totals {
    left: u64,
    arrived: u64,
    failed: u64,
    downtime_us: u64,
    bytes: u64,
}

impl Totals {
    fn plus(mut self, one: &HistoryRecord) -> Self {
        let add = |counter: &mut u64, more| *counter = counter.saturating_add(more);
        match (one.arrived, one.failure) {
            (false, None) => {
                add(&mut self.left, 1);
                add(&mut self.downtime_us, one.downtime_us);
                add(&mut self.bytes, one.bytes);
            }
            (false, Some(_)) => add(&mut self.failed, 1),
            (true, None) => add(&mut self.arrived, 1),
            (true, Some(_)) => {}
        }
        self
    }
}

/// One line of a file.
#[derive(Debug, Serialize, Deserialize)]
struct Line {
    #[serde(flatten)]
    entry: HistoryEntry,
    /// Set in the first line of a file: the totals of all earlier files, so that counters do not decrease when those
    /// are dropped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    earlier: Option<Totals>,
    /// Whether it only adds to the record of a migration, and so is not counted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_note: bool,
}

/// Held while a line is appended: two concurrent rotations would drop a file.
static WRITING: Mutex<()> = Mutex::new(());

/// Reads a file. A missing file is empty.
fn bytes_of(path: &Path) -> io::Result<Vec<u8>> {
    match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        bytes => bytes,
    }
}

/// A line that is damaged or of a newer schema.
#[derive(Debug, thiserror::Error)]
#[error("{}:{number}: {error}", path.display())]
struct UnreadableLine {
    path: PathBuf,
    /// Counted from 1.
    number: usize,
    error: SchemaError,
}

fn parse(path: &Path, bytes: &[u8]) -> Vec<Result<Line, UnreadableLine>> {
    let parse_line = |(line, number)| {
        SCHEMA.parse(line).map_err(|error| UnreadableLine {
            path: path.to_owned(),
            number,
            error,
        })
    };
    let lines = bytes.split_inclusive(|byte| *byte == b'\n');
    lines.zip(1..).map(parse_line).collect()
}

/// The history file. The default has no file and records nothing.
#[derive(Clone, Debug, Default)]
pub struct History(Option<PathBuf>, Arc<Mutex<Departures>>);

/// What the estimates have read. Each migration asks for one, so they parse only the lines that are new.
#[derive(Debug, Default)]
struct Departures {
    /// The inode of the current file, and how many of its bytes are parsed.
    read: Option<(u64, u64)>,
    all: Vec<HistoryRecord>,
    /// The last update has failed, and that is logged.
    is_unreadable: bool,
}

impl Departures {
    fn update(&mut self, path: &Path) -> io::Result<()> {
        let file = File::open(path).unless_gone()?;
        let own = file.as_ref().map(File::metadata).transpose()?;
        let (inode, size) = own.map_or((0, 0), |own| (own.ino(), own.len()));
        let offset = match self.read {
            Some((known, offset)) if known == inode && offset <= size => offset,
            _ => {
                *self = Self::default();
                self.extend(path, &bytes_of(&path.with_extension("old"))?);
                0
            }
        };
        self.read = Some((inode, offset));
        let mut new = vec![0; (size - offset) as usize];
        file.map_or(Ok(()), |file| file.read_exact_at(&mut new, offset))?;
        let whole = new
            .iter()
            .rposition(|byte| *byte == b'\n')
            .map_or(0, |last| last + 1);
        self.extend(path, &new[..whole]);
        self.read = Some((inode, offset + whole as u64));
        Ok(())
    }

    /// An estimate does not report unreadable lines: a drain asks for one per process.
    fn extend(&mut self, path: &Path, bytes: &[u8]) {
        let all = parse(path, bytes)
            .into_iter()
            .flatten()
            .map(|line| line.entry.record);
        self.all.extend(all.filter(|one| one.total_us > 0));
    }
}

impl History {
    /// Returns the history in the agent's `state_dir`.
    pub fn new(state_dir: &Path) -> Self {
        Self(Some(state_dir.join(FILE_NAME)), Arc::default())
    }

    /// Appends an entry. Errors are only logged.
    pub fn add(&self, entry: HistoryEntry) {
        if let Err(error) = self.write(entry, false) {
            tracing::warn!(%error, "cannot append a migration to the history");
        }
    }

    /// Appends a note on the migration of `record`.
    pub(crate) fn add_note(&self, record: HistoryRecord, note: String) {
        let reason = Some(note);
        if let Err(error) = self.write(
            HistoryEntry {
                record,
                reason,
                names: Vec::new(),
            },
            true,
        ) {
            tracing::warn!(%error, "cannot append a note to the history");
        }
    }

    fn write(&self, entry: HistoryEntry, is_note: bool) -> io::Result<()> {
        let Some(path) = &self.0 else { return Ok(()) };
        let _writing = lock(&WRITING);
        let mut earlier = None;
        if fs::metadata(path).is_ok_and(|file| file.len() > ROTATE_BYTES) {
            let (totals, old) = (self.totals()?, path.with_extension("old"));
            fs::rename(path, old)?;
            earlier = Some(totals);
        }
        let mut line = serde_json::to_vec(&SCHEMA.tag(&Line {
            entry,
            earlier,
            is_note,
        }))?;
        line.push(b'\n');
        let mut options = OpenOptions::new();
        let options = options.append(true).create(true).mode(0o600);
        options.open(path)?.write_all(&line)
    }

    /// Returns the best outgoing transfer rate so far in bytes per second, or `None` if no migration was large enough
    /// to tell.
    pub fn rate(&self) -> Option<f64> {
        rate_of(&self.departures().all)
    }

    fn departures(&self) -> MutexGuard<'_, Departures> {
        let mut known = lock(&self.1);
        if let Some(path) = &self.0 {
            let is_logged = known.is_unreadable;
            let updated = known.update(path);
            known.is_unreadable = updated.is_err();
            if let (Err(error), false) = (updated, is_logged) {
                tracing::warn!(%error, path = %path.display(), "cannot read the history: estimates use older lines or defaults");
            }
        }
        known
    }

    /// Estimates migration times: the shortest of the last small migrations, or half a second, plus the transfer at
    /// [`Self::rate`], or at 1 Gbit/s.
    pub(crate) fn times(&self) -> MigrationTimes {
        let all = &self.departures().all;
        let small = all.iter().rev().filter(|one| one.bytes < BULK_BYTES);
        let shortest = small.map(|one| one.total_us).take(32).min();
        MigrationTimes {
            fixed: Duration::from_micros(shortest.unwrap_or(500_000)),
            bytes_per_second: rate_of(all).unwrap_or(125e6),
        }
    }

    /// Returns all retained entries, oldest first. Logs a warning for each line that cannot be read.
    pub fn entries(&self) -> io::Result<Vec<HistoryEntry>> {
        Ok(self.readable_lines()?.map(|line| line.entry).collect())
    }

    /// Returns counters in Prometheus text format. They cover all migrations ever added, including those rotated out.
    pub fn metrics(&self) -> io::Result<String> {
        self.totals().map(exposition)
    }

    fn totals(&self) -> io::Result<Totals> {
        let add = |sum, line: Line| {
            let sum = line.earlier.unwrap_or(sum);
            match line.is_note {
                true => sum,
                false => sum.plus(&line.entry.record),
            }
        };
        Ok(self.readable_lines()?.fold(Totals::default(), add))
    }

    fn readable_lines(&self) -> io::Result<impl Iterator<Item = Line> + use<>> {
        let report = |error: &UnreadableLine| tracing::warn!(%error, "skipping an unreadable line of the history");
        let lines = self.lines()?.into_iter();
        Ok(lines.filter_map(move |line| line.inspect_err(report).ok()))
    }

    /// Reads the previous file and the current one, with no rotation in between.
    fn lines(&self) -> io::Result<Vec<Result<Line, UnreadableLine>>> {
        let Some(path) = &self.0 else {
            return Ok(Vec::new());
        };
        let old = path.with_extension("old");
        loop {
            let (previous, current) = (bytes_of(&old)?, bytes_of(path)?);
            if bytes_of(&old)? == previous {
                let mut lines = parse(&old, &previous);
                lines.extend(parse(path, &current));
                return Ok(lines);
            }
        }
    }
}

fn rate_of(departures: &[HistoryRecord]) -> Option<f64> {
    let telling = departures.iter().filter(|one| one.bytes >= BULK_BYTES);
    telling
        .map(|one| one.bytes as f64 * 1e6 / one.total_us as f64)
        .reduce(f64::max)
}

fn exposition(totals: Totals) -> String {
    let seconds = |microseconds: u64| microseconds as f64 / 1e6;
    let mut text = String::new();
    let mut put = |name: &str, help: &str, lines: &[(&str, f64)]| {
        // Writing to a string cannot fail.
        let _ = write!(text, "# HELP {name} {help}\n# TYPE {name} counter\n");
        for (labels, value) in lines {
            let _ = writeln!(text, "{name}{labels} {value}");
        }
    };
    put(
        "pmig_migrations_total",
        "Migrations, by outcome.",
        &[
            ("{outcome=\"left\"}", totals.left as f64),
            ("{outcome=\"arrived\"}", totals.arrived as f64),
            ("{outcome=\"failed\"}", totals.failed as f64),
        ],
    );
    put(
        "pmig_downtime_seconds_total",
        "Total downtime of outgoing migrations.",
        &[("", seconds(totals.downtime_us))],
    );
    put(
        "pmig_sent_bytes_total",
        "Bytes sent by outgoing migrations.",
        &[("", totals.bytes as f64)],
    );
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(history: &History, record: &HistoryRecord) {
        history.add(HistoryEntry {
            record: record.clone(),
            reason: None,
            names: Vec::new(),
        });
    }

    fn records(history: &History) -> Vec<HistoryRecord> {
        let entries = history.entries().expect("read").into_iter();
        entries.map(|entry| entry.record).collect()
    }

    fn metrics(all: &[HistoryRecord]) -> String {
        exposition(all.iter().fold(Totals::default(), Totals::plus))
    }

    #[test]
    fn what_was_moved_is_known_later() {
        let directory = tempfile::tempdir().expect("a directory");
        let history = History::new(directory.path());
        assert_eq!(records(&history), []);
        let moved = Ok(MigrationReport {
            pid: 7,
            downtime_us: 1_500_000,
            bytes: 4096,
            ..MigrationReport::default()
        });
        let failed = Err(Failure::new(FailureCode::LinkLost, "cut"));
        let all = [
            HistoryRecord::of(0, "b", &moved),
            HistoryRecord::of(8, "b", &failed),
            HistoryRecord::now(9, "c", Role::Destination),
        ];
        all.iter().for_each(|one| add(&history, one));
        assert_eq!(records(&history), all);
        let path = directory.path().join(FILE_NAME);
        let text = fs::read_to_string(&path).expect("read");
        fs::write(&path, text.repeat(ROTATE_BYTES as usize / text.len() + 1)).expect("written");
        add(&history, &all[0]);
        assert_eq!(fs::read_to_string(&path).expect("read").lines().count(), 1);
        assert_eq!(records(&history).last(), Some(&all[0]));
        let metrics = metrics(&all);
        for line in [
            "pmig_migrations_total{outcome=\"left\"} 1",
            "pmig_migrations_total{outcome=\"arrived\"} 1",
            "pmig_migrations_total{outcome=\"failed\"} 1",
            "pmig_downtime_seconds_total 1.5",
            "pmig_sent_bytes_total 4096",
        ] {
            assert!(metrics.lines().any(|one| one == line), "{metrics}");
        }
    }

    #[test]
    fn estimates_follow_new_lines_and_rotations() {
        let directory = tempfile::tempdir().expect("a directory");
        let history = History::new(directory.path());
        assert_eq!(history.rate(), None);
        // Four such records fill a file, and two files are kept.
        let peer = "b".repeat(ROTATE_BYTES as usize / 4);
        for (seconds, best) in (1..).zip([1, 1, 1, 1, 1, 1, 1, 1, 5, 5]) {
            add(
                &history,
                &HistoryRecord {
                    bytes: 1 << 30,
                    total_us: seconds * 1_000_000,
                    ..HistoryRecord::now(7, &peer, Role::Source)
                },
            );
            assert_eq!(history.rate(), Some(f64::from(1 << 30) / f64::from(best)));
            assert_eq!(history.departures().all, records(&history));
        }
    }

    #[test]
    fn counters_do_not_fall_when_files_are_dropped() {
        let directory = tempfile::tempdir().expect("a directory");
        let history = History::new(directory.path());
        // Four such records fill a file.
        let one = HistoryRecord {
            bytes: 1000,
            ..HistoryRecord::now(7, &"b".repeat(ROTATE_BYTES as usize / 4), Role::Source)
        };
        for count in 1..=14 {
            add(&history, &one);
            let expected = metrics(&vec![one.clone(); count]);
            assert_eq!(history.metrics().expect("read"), expected);
        }
        assert_eq!(records(&history), vec![one; 6]);
    }
}
