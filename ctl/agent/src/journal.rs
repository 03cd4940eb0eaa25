// SPDX-License-Identifier: GPL-2.0
//! The agent's write-ahead journal of commit decisions.
//!
//! Each line is one event: the CRC-32C of the JSON in eight hexadecimal digits, a space, and the JSON. An event is
//! durable once [`Journal::write`] has returned. A torn last line was never acted on and is dropped. Corruption
//! anywhere else means that decisions are lost, and the agent refuses to start.
//!
//! Zeros follow the last line. Two events are written during the downtime, and `fdatasync` is several times cheaper if
//! it has no file size to commit.
//!
//! | side | event | meaning |
//! |---|---|---|
//! | source | `committed` | the destination owns the process, provided that it reported ready |
//! | source | `aborted` | the process stayed; equivalent to no entry |
//! | source | `done` | the frozen copy has been killed |
//! | destination | `ready` | written before the freeze: the source may commit once it is told that the copy is built |
//! | destination | `running` | decided: the process runs here, and with `leads` so do the `ready` members of its group |
//! | destination | `aborted` | decided: it never ran here |
//! | destination | `released` | the source will not query again |

use crate::siblings;
use pmig_core::commit::State;
use pmig_sys::atomic_file;
use pmig_sys::atomic_file::sync_directory;
use pmig_sys::atomic_file::Durability;
use pmig_sys::gone::UnlessGone;
use pmig_sys::stored;
use pmig_sys::sync::lock;
use std::collections::BTreeSet;
use std::os::unix::fs::FileExt;

use pmig_net::transport::address::PeerAddress;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::JournalId;
use pmig_proto::MigrationId;
use pmig_proto::Role;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fs;
use std::fs::File;
use std::io;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::MutexGuard;

/// File name in the state directory.
pub const FILE_NAME: &str = "journal";
/// Version of the line format.
const SCHEMA: u32 = 1;
/// Above this size the file is compacted: rewritten without the finished migrations.
const COMPACT_BYTES: u64 = 1024 * 1024;
/// The file grows by this many zeros at a time.
const PADDING: usize = 64 * 1024;
/// The smallest unit that a disk writes atomically.
const SECTOR: usize = 512;

/// The state of one migration on one side.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Which side this host is.
    pub role: Role,
    /// Its state in the commit protocol.
    pub state: State,
    /// The PID on this host.
    pub pid: u32,
    /// The address of the peer's agent.
    pub peer: PeerAddress,
    /// The ID of the peer's journal.
    pub peer_journal: JournalId,
}

/// Returns whether `state` is final.
fn is_over(state: State) -> bool {
    matches!(state, State::Aborted | State::Done | State::Released)
}

/// Returns the group of `migration`, which has the entry `own`. A peer chooses its IDs, and must not have its processes decided
/// with another's.
fn members<'a>(
    entries: &'a Entries,
    migration: MigrationId,
    own: &'a Entry,
) -> impl Iterator<Item = (MigrationId, &'a Entry)> {
    let members = entries.iter().filter(move |((id, role), entry)| {
        *role == own.role && siblings::are_together(*id, migration) && entry.peer == own.peer
    });
    members.map(|((id, _), entry)| (*id, entry))
}

/// Carries out a [`Line::Migration`].
fn apply(entries: &mut Entries, migration: MigrationId, entry: Entry, leads: bool) {
    if leads {
        let follow = |(id, own): (_, &Entry)| {
            let state = entry.state;
            (own.state == State::Ready).then(|| {
                (
                    (id, own.role),
                    Entry {
                        state,
                        ..own.clone()
                    },
                )
            })
        };
        let followers = Vec::from_iter(members(entries, migration, &entry).filter_map(follow));
        entries.extend(followers);
    }
    entries.insert((migration, entry.role), entry);
}

/// Returns the entries of the groups that are not over. What has become of one member decides the others.
fn unfinished(entries: &Entries) -> Entries {
    let group = |(migration, role): &(MigrationId, Role)| (siblings::group_of(*migration), *role);
    let open = entries.iter().filter(|(_, entry)| !is_over(entry.state));
    let open: BTreeSet<_> = open.map(|(key, _)| group(key)).collect();
    let kept = entries.iter().filter(|(key, _)| open.contains(&group(key)));
    kept.map(|(key, entry)| (*key, entry.clone())).collect()
}

/// Why the journal cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// A file operation failed.
    #[error("the journal {}: {source}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// A line is corrupt.
    #[error("the journal {} is damaged in line {line}: decisions about processes may be lost", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The line number, from 1.
        line: usize,
    },
    /// The journal has an unsupported schema version.
    #[error("the journal {} has schema {found}, this agent understands {SCHEMA}", path.display())]
    Schema {
        /// The file.
        path: PathBuf,
        /// Its version.
        found: u32,
    },
    /// `getrandom` failed.
    #[error("getrandom failed: {0}")]
    Random(#[from] getrandom::Error),
}

impl From<JournalError> for Failure {
    fn from(error: JournalError) -> Self {
        Failure::new(FailureCode::JournalError, error.to_string())
    }
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "kebab-case")]
enum Line {
    Opened {
        schema: u32,
        journal: JournalId,
    },
    Migration {
        migration: MigrationId,
        #[serde(flatten)]
        entry: Entry,
        /// Whether the `ready` members of its group get its state too.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        leads: bool,
    },
}

/// The journal of an agent.
#[derive(Debug)]
pub struct Journal {
    path: PathBuf,
    id: JournalId,
    inner: Mutex<Inner>,
}

#[derive(Debug)]
struct Inner {
    file: File,
    /// The end of the last line.
    length: u64,
    /// The end of the zeros after it.
    size: u64,
    entries: BTreeMap<(MigrationId, Role), Entry>,
    /// A write failed partway, so the file's contents are unknown.
    broken: bool,
}

impl Inner {
    /// Takes the result of [`rewrite`].
    fn replace(&mut self, (file, length): (File, u64)) {
        (self.file, self.length, self.size) = (file, length, length + PADDING as u64);
    }
}

impl Journal {
    /// Opens the journal in the directory `dir`, or creates it.
    pub fn open(dir: &Path) -> Result<Self, JournalError> {
        let path = dir.join(FILE_NAME);
        let at = |source| JournalError::Io {
            path: path.clone(),
            source,
        };
        stored::create_private_directory(dir).map_err(at)?;
        let bytes = fs::read(&path).unless_gone().map_err(at)?;
        let (id, entries) = read(&path, &bytes.unwrap_or_default())?;
        let id = match id {
            Some(id) => id,
            None => JournalId(getrandom::u64()?),
        };
        let (file, length) = rewrite(&path, id, &entries).map_err(at)?;
        sync_directory(&path).map_err(at)?;
        let entries = unfinished(&entries);
        Ok(Self {
            path,
            id,
            inner: Mutex::new(Inner {
                file,
                length,
                size: length + PADDING as u64,
                entries,
                broken: false,
            }),
        })
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        lock(&self.inner)
    }

    /// Returns the journal's ID, which changes when the file is lost.
    pub fn id(&self) -> JournalId {
        self.id
    }

    /// Returns whether a failed write has left the on-disk state unknown.
    pub(crate) fn is_broken(&self) -> bool {
        self.inner().broken
    }

    /// Stops all writes as if the agent had died, for crash recovery tests.
    #[doc(hidden)]
    pub(crate) fn halt(&self) {
        self.inner().broken = true;
    }

    fn io_error(&self, source: io::Error) -> JournalError {
        JournalError::Io {
            path: self.path.clone(),
            source,
        }
    }

    fn writable(&self) -> Result<MutexGuard<'_, Inner>, JournalError> {
        let inner = Some(self.inner()).filter(|inner| !inner.broken);
        inner.ok_or_else(|| {
            self.io_error(io::Error::other(
                "an earlier write failed; restart the agent",
            ))
        })
    }

    /// Records the new state of `migration`. It is on disk when this returns.
    pub fn write(&self, migration: MigrationId, entry: Entry) -> Result<(), JournalError> {
        self.append(&mut *self.writable()?, migration, entry, false)
    }

    /// On the destination: records that `migration` runs here, unless the journal has that. If it `may_lead` and none of its
    /// group is decided, so do all: their thaws then wait for no flush of their own.
    pub(crate) fn write_running(
        &self,
        migration: MigrationId,
        own: &Entry,
        may_lead: bool,
    ) -> Result<(), JournalError> {
        let (mut inner, state) = (self.writable()?, State::Running);
        let entry = Entry {
            state,
            ..own.clone()
        };
        if inner.entries.get(&(migration, own.role)) == Some(&entry) {
            return Ok(());
        }
        let is_ready = |(_, member): (_, &Entry)| member.state == State::Ready;
        let leads = may_lead && members(&inner.entries, migration, own).all(is_ready);
        self.append(&mut inner, migration, entry, leads)
    }

    fn append(
        &self,
        inner: &mut Inner,
        migration: MigrationId,
        entry: Entry,
        leads: bool,
    ) -> Result<(), JournalError> {
        let at = |source| self.io_error(source);
        let mut line = encode(&Line::Migration {
            migration,
            entry: entry.clone(),
            leads,
        })
        .map_err(at)?;
        let end = inner.length + line.len() as u64;
        if end > inner.size {
            line.resize(line.len() + PADDING, 0);
            inner.size = end + PADDING as u64;
        }
        if let Err(error) = inner
            .file
            .write_all_at(&line, inner.length)
            .and_then(|()| inner.file.sync_data())
        {
            // Truncate to the last complete line. If that fails too, the on-disk state is unknown.
            let length = inner.length;
            inner.size = length;
            inner.broken = inner
                .file
                .set_len(length)
                .and_then(|()| inner.file.sync_data())
                .is_err();
            return Err(at(error));
        }
        inner.length = end;
        apply(&mut inner.entries, migration, entry, leads);
        if inner.length > COMPACT_BYTES {
            self.compact(inner);
        }
        Ok(())
    }

    /// Like [`Self::write`] for several migrations. No crash leaves only some of them on disk.
    pub(crate) fn write_all(&self, all: &[(MigrationId, Entry)]) -> Result<(), JournalError> {
        // One line is atomic too, and much cheaper than a new file.
        if let [(migration, entry)] = all {
            return self.write(*migration, entry.clone());
        }
        let (at, mut inner) = (|source| self.io_error(source), self.writable()?);
        let mut entries = inner.entries.clone();
        entries.extend(
            all.iter()
                .map(|(migration, entry)| ((*migration, entry.role), entry.clone())),
        );
        inner.replace(rewrite(&self.path, self.id, &entries).map_err(at)?);
        sync_directory(&self.path)
            .inspect_err(|_| inner.broken = true)
            .map_err(at)?;
        inner.entries = entries;
        Ok(())
    }

    /// On the destination: records that the source has killed its copy.
    pub(crate) fn write_released(&self, migration: MigrationId) -> Result<(), JournalError> {
        let state = State::Released;
        self.entry(migration, Role::Destination)
            .map_or(Ok(()), |entry| {
                self.write(migration, Entry { state, ..entry })
            })
    }

    /// Returns the entry of `migration` for the side `role`.
    pub fn entry(&self, migration: MigrationId, role: Role) -> Option<Entry> {
        self.inner().entries.get(&(migration, role)).cloned()
    }

    /// Returns the states of the group of `migration`, which has the entry `own`.
    pub(crate) fn group(&self, migration: MigrationId, own: &Entry) -> Vec<(MigrationId, State)> {
        let inner = self.inner();
        let members = members(&inner.entries, migration, own);
        members.map(|(id, entry)| (id, entry.state)).collect()
    }

    /// Returns every migration that is not known to be finished.
    pub fn entries(&self) -> Vec<(MigrationId, Entry)> {
        self.inner()
            .entries
            .iter()
            .map(|((migration, _), entry)| (*migration, entry.clone()))
            .collect()
    }

    /// Compacts the file. Never fails: the entry just written is durable either way, and a caller that saw an error
    /// would resume a process that it has already committed to the destination.
    fn compact(&self, inner: &mut Inner) {
        inner.entries = unfinished(&inner.entries);
        match rewrite(&self.path, self.id, &inner.entries) {
            Ok(new) => {
                // Without the directory sync a crash could leave either file, and only the new one gets further
                // entries.
                inner.broken = sync_directory(&self.path).is_err();
                inner.replace(new);
            }
            // The old file is still valid, only longer.
            Err(error) => tracing::warn!(%error, "cannot compact the journal"),
        }
    }
}

type Entries = BTreeMap<(MigrationId, Role), Entry>;

fn read(path: &Path, bytes: &[u8]) -> Result<(Option<JournalId>, Entries), JournalError> {
    let mut id = None;
    let mut entries = Entries::new();
    let bytes = without_padding(bytes);
    let mut lines = bytes
        .split_inclusive(|byte| *byte == b'\n')
        .enumerate()
        .peekable();
    while let Some((index, line)) = lines.next() {
        let is_last = lines.peek().is_none();
        match decode(line) {
            Some(Line::Opened { schema, .. }) if schema != SCHEMA => {
                return Err(JournalError::Schema {
                    path: path.to_owned(),
                    found: schema,
                });
            }
            Some(Line::Opened { journal, .. }) if index == 0 => id = Some(journal),
            Some(Line::Migration {
                migration,
                entry,
                leads,
            }) if id.is_some() => apply(&mut entries, migration, entry, leads),
            // The host crashed while writing this line, so it was never acted on.
            None if is_last && is_torn(line, bytes.len() - line.len()) => {
                tracing::warn!(
                    line = index.saturating_add(1),
                    "dropping the torn last line of the journal"
                );
            }
            _ => {
                return Err(JournalError::Damaged {
                    path: path.to_owned(),
                    line: index.saturating_add(1),
                })
            }
        }
    }
    Ok((id, entries))
}

fn without_padding(bytes: &[u8]) -> &[u8] {
    let last = bytes.iter().rposition(|byte| *byte != 0);
    &bytes[..last.map_or(0, |last| last + 1)]
}

/// Returns whether only one of the two sectors of a line, which begins at `offset`, has reached the disk.
fn is_torn(line: &[u8], offset: usize) -> bool {
    let zeros = line.iter().take_while(|byte| **byte == 0).count();
    !line.ends_with(b"\n") || zeros == SECTOR - offset % SECTOR && zeros < SECTOR
}

fn decode(line: &[u8]) -> Option<Line> {
    let line = line.strip_suffix(b"\n")?;
    let (checksum, json) = line.split_at_checked(8)?;
    let json = json.strip_prefix(b" ")?;
    let checksum = u32::from_str_radix(std::str::from_utf8(checksum).ok()?, 16).ok()?;
    if crc32c::crc32c(json) != checksum {
        return None;
    }
    serde_json::from_slice(json).ok()
}

fn encode(line: &Line) -> io::Result<Vec<u8>> {
    let json = serde_json::to_string(line)?;
    Ok(format!("{:08x} {json}\n", crc32c::crc32c(json.as_bytes())).into_bytes())
}

/// Atomically replaces the file with one that holds only the unfinished entries. On failure the old file is intact.
fn rewrite(path: &Path, id: JournalId, entries: &Entries) -> io::Result<(File, u64)> {
    let mut bytes = encode(&Line::Opened {
        schema: SCHEMA,
        journal: id,
    })?;
    for ((migration, _), entry) in &unfinished(entries) {
        bytes.extend(encode(&Line::Migration {
            migration: *migration,
            entry: entry.clone(),
            leads: false,
        })?);
    }
    let length = bytes.len();
    bytes.resize(length + PADDING, 0);
    let file = atomic_file::replace(path, &bytes, 0o600, Durability::Contents)?;
    Ok((file, length as u64))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::BufRead;

    fn entry(role: Role, state: State) -> Entry {
        let peer = PeerAddress {
            host: "b".into(),
            port: 1,
        };
        Entry {
            role,
            state,
            pid: 7,
            peer,
            peer_journal: JournalId(9),
        }
    }

    fn id(byte: u8) -> MigrationId {
        MigrationId::from_bytes([byte; 16])
    }

    fn lines(path: &Path) -> Vec<u8> {
        without_padding(&fs::read(path).expect("a file")).to_vec()
    }

    #[test]
    fn one_line_lets_a_whole_group_run() -> Result<(), JournalError> {
        let dir = tempfile::tempdir().expect("a directory");
        let (journal, ready) = (
            Journal::open(dir.path())?,
            entry(Role::Destination, State::Ready),
        );
        let group = [1, 2, 3].map(|byte| siblings::join(id(byte), id(1)));
        let all = [&group[..], &[id(4)]].concat();
        all.iter()
            .try_for_each(|id| journal.write(*id, ready.clone()))?;
        let before = lines(&journal.path).len();
        group
            .iter()
            .try_for_each(|id| journal.write_running(*id, &ready, true))?;
        assert_eq!(lines(&journal.path)[before..].lines().count(), 1);
        // The thaw of the first fails before the second has got here.
        journal.write(group[0], ready.clone())?;
        journal.write_running(
            group[1],
            &Entry {
                pid: 8,
                ..ready.clone()
            },
            true,
        )?;
        for journal in [journal, Journal::open(dir.path())?] {
            let state = |id: &MigrationId| Some(journal.entry(*id, ready.role)?.state);
            let expected = [State::Ready, State::Running, State::Running, State::Ready];
            assert_eq!(Vec::from_iter(all.iter().map(state)), expected.map(Some));
        }
        Ok(())
    }

    #[test]
    fn the_file_grows_rarely_and_keeps_every_line() {
        let dir = tempfile::tempdir().expect("a directory");
        let journal = Journal::open(dir.path()).expect("a new journal");
        let mut sizes = Vec::new();
        for role in [Role::Source, Role::Destination] {
            for byte in 0..=255 {
                journal
                    .write(id(byte), entry(role, State::Committed))
                    .expect("written");
                sizes.push(fs::metadata(&journal.path).expect("a file").len());
            }
        }
        sizes.dedup();
        assert_eq!(sizes.len(), 2);
        assert_eq!(
            Journal::open(dir.path())
                .expect("the same journal")
                .entries()
                .len(),
            512
        );
    }

    #[test]
    fn a_last_line_that_lacks_a_sector_is_torn_and_other_zeros_are_damage() {
        let dir = tempfile::tempdir().expect("a directory");
        let journal = Journal::open(dir.path()).expect("a new journal");
        let (mut last, mut count) = (0..0, 0);
        while last.end <= 2 * SECTOR {
            journal
                .write(id(count), entry(Role::Source, State::Committed))
                .expect("written");
            (last, count) = (last.end..lines(&journal.path).len(), count + 1);
        }
        let good = fs::read(&journal.path).expect("a file");
        let entries_without = |lost: std::ops::Range<usize>| {
            let mut bytes = good.clone();
            bytes[lost].fill(0);
            read(&journal.path, &bytes)
                .map(|(_, entries)| entries.len() as u8)
                .ok()
        };
        assert_eq!(entries_without(last.start..2 * SECTOR), Some(count - 1));
        assert_eq!(entries_without(2 * SECTOR..last.end), Some(count - 1));
        assert_eq!(entries_without(last.start..2 * SECTOR - 1), None);
        assert_eq!(entries_without(SECTOR..2 * SECTOR), None);
    }

    #[test]
    fn decisions_survive_and_finished_migrations_are_forgotten() {
        let dir = tempfile::tempdir().expect("a directory");
        let journal = Journal::open(dir.path()).expect("a new journal");
        journal
            .write(id(1), entry(Role::Source, State::Committed))
            .expect("written");
        journal
            .write(id(1), entry(Role::Destination, State::Ready))
            .expect("written");
        journal
            .write(id(2), entry(Role::Source, State::Committed))
            .expect("written");
        journal
            .write(id(2), entry(Role::Source, State::Done))
            .expect("written");
        let name = journal.id();
        drop(journal);
        let journal = Journal::open(dir.path()).expect("the same journal");
        assert_eq!(journal.id(), name);
        assert_eq!(
            journal.entry(id(1), Role::Source),
            Some(entry(Role::Source, State::Committed))
        );
        assert_eq!(
            journal.entry(id(1), Role::Destination),
            Some(entry(Role::Destination, State::Ready))
        );
        assert_eq!(journal.entry(id(2), Role::Source), None);
    }

    #[test]
    fn a_decision_counts_though_the_file_cannot_be_written_anew() {
        let dir = tempfile::tempdir().expect("a directory");
        let journal = Journal::open(dir.path()).expect("a new journal");
        let is_long = || journal.inner().length > COMPACT_BYTES;
        // A directory in place of the temporary file makes compaction fail.
        let obstacle = dir.path().join(FILE_NAME).with_extension("new");
        fs::create_dir(&obstacle).expect("made");
        journal.inner().length = COMPACT_BYTES;
        let write = |byte| journal.write(id(byte), entry(Role::Source, State::Committed));
        write(1).expect("written");
        assert!(is_long() && !journal.is_broken());
        fs::remove_dir(&obstacle).expect("removed");
        write(2).expect("written");
        assert!(!is_long());
        write(3).expect("written");
        drop(journal);
        let journal = Journal::open(dir.path()).expect("the same journal");
        assert_eq!(journal.entries().len(), 3);
    }

    #[test]
    fn a_torn_end_is_dropped_at_every_length() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join(FILE_NAME);
        let journal = Journal::open(dir.path()).expect("a new journal");
        journal
            .write(id(1), entry(Role::Source, State::Committed))
            .expect("written");
        let whole = lines(&path).len();
        journal
            .write(id(2), entry(Role::Destination, State::Ready))
            .expect("written");
        let bytes = lines(&path);
        for length in whole..bytes.len() {
            fs::write(&path, &bytes[..length]).expect("written");
            let journal = Journal::open(dir.path()).expect("a journal with a torn end");
            assert_eq!(journal.entries().len(), 1, "{length}");
        }
    }

    #[test]
    fn damage_inside_is_an_error() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join(FILE_NAME);
        let journal = Journal::open(dir.path()).expect("a new journal");
        journal
            .write(id(1), entry(Role::Source, State::Committed))
            .expect("written");
        journal
            .write(id(2), entry(Role::Source, State::Committed))
            .expect("written");
        let good = lines(&path);
        for position in 0..good.len() {
            let mut bytes = good.clone();
            bytes[position] ^= 0x40;
            fs::write(&path, &bytes).expect("written");
            let result = Journal::open(dir.path());
            let is_torn = position == good.len() - 1;
            assert_eq!(result.is_ok(), is_torn, "byte {position}: {result:?}");
        }
    }
}
