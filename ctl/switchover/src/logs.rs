// SPDX-License-Identifier: GPL-2.0
//! Creates the logs that an arriving service expects, and carries what a visitor adds to them to its home.
//!
//! The visited host marks where each file ends when the visitor arrives, and advances the mark once home has the lines. So a failure
//! may repeat lines, but loses none. The marks are the host's, since the members of a group may share a log.

use crate::disk;
use crate::journal;
use crate::journal::Export;
use crate::records::write;
use crate::records::Workloads;
use crate::usage;
use nix::fcntl::OFlag;
use pmig_host::logs::Log;
use pmig_host::paths;
use pmig_host::paths::path_of;
use pmig_host::symlinks;
use pmig_host::workload::Ancestor;
use pmig_host::workload::Workload;
use pmig_sys::atomic_file::sync_directory;
use pmig_sys::gone::UnlessGone;
use pmig_sys::metadata;
use pmig_sys::setns;
use pmig_sys::stored::Stored;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fs;
use std::fs::File;
use std::io;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;

/// It fits into a message.
const CHUNK_BYTES: u64 = 768 << 10;
/// How many bytes identify a file together with its inode number, and tell text from other data.
const SAMPLE_BYTES: u64 = 128;
/// A log that logrotate has compressed may repeat lines that were sent, or have this host's own.
const COMPRESSED: [&str; 4] = ["gz", "xz", "zst", "bz2"];

/// A part of a log, on its way home.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogChunk {
    log: Log,
    /// Whether the file consists of lines, and so can be added to another.
    has_lines: bool,
    bytes: Vec<u8>,
}

/// Up to where a file is this host's own, or has been sent.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Mark {
    offset: u64,
    /// The bytes before it, which differ if the file has been truncated or its inode number reused.
    sample: Vec<u8>,
}

impl Stored for Record {}

/// The logs of all visitors.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Record {
    /// By the name of the workload.
    visitors: BTreeMap<String, Vec<Log>>,
    /// What this host lacked, parents first.
    created: Vec<Log>,
    /// By inode number, which a rotation keeps.
    marks: BTreeMap<String, Mark>,
    /// By the name of the workload.
    #[serde(default)]
    journals: BTreeMap<String, Export>,
}

impl Record {
    /// Returns where the part of `file` begins that home lacks.
    fn offset(&self, file: &File) -> io::Result<u64> {
        let status = file.metadata()?;
        Ok(match self.marks.get(&status.ino().to_string()) {
            Some(mark)
                if mark.offset <= status.len() && sample(file, mark.offset)? == mark.sample =>
            {
                mark.offset
            }
            _ => 0,
        })
    }

    fn mark(&mut self, file: &File, offset: u64) -> io::Result<()> {
        let sample = sample(file, offset)?;
        self.marks
            .insert(file.metadata()?.ino().to_string(), Mark { offset, sample });
        Ok(())
    }
}

/// Returns fewer bytes if the file has been truncated.
fn bytes_at(file: &File, offset: u64, length: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length as usize];
    let count = file.read_at(&mut bytes, offset)?;
    bytes.truncate(count);
    Ok(bytes)
}

fn sample(file: &File, end: u64) -> io::Result<Vec<u8>> {
    bytes_at(
        file,
        end.saturating_sub(SAMPLE_BYTES),
        end.min(SAMPLE_BYTES),
    )
}

/// Tells a log from the binary logs, indexes and state files that some daemons keep beside theirs.
fn has_lines(path: &Path, file: &File, end: u64) -> io::Result<bool> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let words = Vec::from_iter(name.split(|letter: char| !letter.is_ascii_alphanumeric()));
    let is_compressed = words
        .last()
        .is_some_and(|ending| COMPRESSED.contains(ending));
    let is_named = words
        .iter()
        .any(|word| ["log", "err", "out", "txt"].contains(word));
    Ok(is_named && !is_compressed && !sample(file, end)?.contains(&0))
}

/// Opens a regular file. The service may have put a FIFO or a link to another's file in its place.
fn open_log(path: &Path, flags: OFlag) -> io::Result<Option<File>> {
    let is_plain = |status: fs::Metadata| status.is_file() && status.nlink() == 1;
    if !disk::status(path)?.is_some_and(is_plain) {
        return Ok(None);
    }
    let Some(file) = disk::open(path, flags | OFlag::O_NONBLOCK).unless_gone()? else {
        return Ok(None);
    };
    Ok(is_plain(file.metadata()?).then_some(file))
}

/// Follows root's symlinks in as much of `path` as exists.
fn resolve(path: &Path) -> io::Result<PathBuf> {
    match symlinks::resolve(path.as_os_str().as_bytes(), true).unless_gone()? {
        Some(resolved) => Ok(path_of(&resolved).into()),
        None => {
            let (parent, name) = path
                .parent()
                .zip(path.file_name())
                .ok_or(io::ErrorKind::InvalidInput)?;
            Ok(resolve(parent)?.join(name))
        }
    }
}

/// Creates `path` like `log`. In place of an account that this host lacks, it gets that of its directory.
fn create(path: &Path, log: &Log) -> io::Result<()> {
    let parent = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    let ((uid, gid), inherited) = (log.ids()?, disk::open_directory(parent)?.metadata()?);
    let (uid, gid) = (
        uid.unwrap_or(inherited.uid()),
        gid.unwrap_or(inherited.gid()),
    );
    if !log.is_file {
        return disk::create_as(
            path,
            Ancestor {
                uid,
                gid,
                mode: log.mode,
            },
        );
    }
    let file = disk::open(path, OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_WRONLY)?;
    metadata::set_access(file, uid, gid, log.mode & 0o666)?;
    sync_directory(path)
}

fn named(path: &Path) -> impl Fn(io::Error) -> io::Error + '_ {
    move |error| io::Error::new(error.kind(), format!("the log {}: {error}", path.display()))
}

impl Workloads {
    fn record_of_logs(&self) -> PathBuf {
        self.directory().join("visitors.logs")
    }

    fn logs_of_visitors(&self) -> io::Result<Record> {
        Ok(Record::load(&self.record_of_logs())?.unwrap_or_default())
    }

    /// Returns the absolute path of a peer's `log`.
    fn log_path(&self, log: &Log) -> io::Result<PathBuf> {
        let path = self.logs.join(&log.path);
        match log.path.is_relative() && paths::is_plain(path.as_os_str().as_bytes()) {
            true => Ok(path),
            false => Err(named(&log.path)(io::ErrorKind::InvalidInput.into())),
        }
    }

    /// Returns the resolved path of each entry that may be a file of `logs`, by its relative path.
    fn log_files<'a>(
        &self,
        logs: impl IntoIterator<Item = &'a Log>,
    ) -> io::Result<BTreeMap<PathBuf, PathBuf>> {
        let (mut files, mut pending) = (BTreeMap::new(), Vec::new());
        for log in logs.into_iter().filter(|log| !log.is_parent) {
            // A rotation adds an ending to the name of a file.
            pending.push(match log.path.parent().zip(log.path.file_name()) {
                Some((parent, name)) if log.is_file => (parent.to_owned(), name.as_bytes()),
                _ => (log.path.clone(), &b""[..]),
            });
        }
        while let Some((relative, prefix)) = pending.pop() {
            let directory = match resolve(&self.logs.join(&relative)) {
                // Root reads nothing through another user's symlink.
                Err(error) if disk::is_obstructed(&error) => continue,
                directory => directory?,
            };
            for entry in fs::read_dir(directory).unless_gone()?.into_iter().flatten() {
                let entry = entry?;
                let (name, kind) = (entry.file_name(), entry.file_type()?);
                let Some(ending) = name.as_bytes().strip_prefix(prefix) else {
                    continue;
                };
                if kind.is_dir() && prefix.is_empty() {
                    pending.push((relative.join(&name), prefix));
                } else if prefix.is_empty() || matches!(ending, [] | [b'.' | b'-', b'0'..=b'9', ..])
                {
                    files.insert(relative.join(&name), entry.path());
                }
            }
        }
        Ok(files)
    }

    /// Creates the missing logs of an arriving workload, and marks those of a visitor.
    pub(crate) fn provide_logs(&self, workload: &Workload) -> io::Result<()> {
        let mut missing = Vec::new();
        for log in &workload.logs {
            if fs::symlink_metadata(self.log_path(log)?)
                .unless_gone()?
                .is_none()
            {
                missing.push(log);
            }
        }
        if workload.returns_to.is_some() {
            let mut record = self.logs_of_visitors()?;
            if self.is_live() {
                let export = Export::begin(workload)?;
                record
                    .journals
                    .entry(workload.name.clone())
                    .or_insert(export);
            }
            let marked = self.log_files(record.visitors.values().flatten())?;
            for (relative, path) in self.log_files(&workload.logs)? {
                if let Some(file) =
                    open_log(&path, OFlag::O_RDONLY)?.filter(|_| !marked.contains_key(&relative))
                {
                    record.mark(&file, file.metadata()?.len())?;
                }
            }
            let logs = record.visitors.entry(workload.name.clone()).or_default();
            logs.extend_from_slice(&workload.logs);
            record.created.extend(missing.iter().copied().cloned());
            write(&self.record_of_logs(), &record)?;
        }
        for log in missing.into_iter().filter(|log| !log.is_open) {
            let path = self.log_path(log)?;
            resolve(&path)
                .and_then(|path| create(&path, log))
                .map_err(named(&path))?;
        }
        Ok(())
    }

    /// Has `deliver` give its home what the visitor `name` has logged so far. Only one thread may do so at a time.
    pub fn send_logs(
        &self,
        name: &str,
        mut deliver: impl FnMut(LogChunk) -> io::Result<()> + Send,
    ) -> io::Result<()> {
        setns::outside(|| {
            let record = self.logs_of_visitors()?;
            for (relative, path) in
                self.log_files(record.visitors.get(name).into_iter().flatten())?
            {
                let Some(file) = open_log(&path, OFlag::O_RDONLY)? else {
                    continue;
                };
                let (status, mut offset) = (file.metadata()?, record.offset(&file)?);
                let has_lines = has_lines(&path, &file, status.len())?;
                while offset < status.len() {
                    let mut bytes =
                        bytes_at(&file, offset, CHUNK_BYTES.min(status.len() - offset))?;
                    // Home may add lines of its own between two chunks.
                    let last_line = bytes.iter().rposition(|byte| *byte == b'\n');
                    bytes.truncate(last_line.map_or(bytes.len(), |end| end + 1));
                    if bytes.is_empty() {
                        break;
                    }
                    offset += bytes.len() as u64;
                    let log = Log::new(Path::new(&*relative.to_string_lossy()), &status)?;
                    deliver(LogChunk {
                        log,
                        has_lines,
                        bytes,
                    })
                    .map_err(named(&path))?;
                    self.locked(|| {
                        let mut record = self.logs_of_visitors()?;
                        record.mark(&file, offset)?;
                        write(&self.record_of_logs(), &record)
                    })?;
                }
            }
            let Some(export) = record.journals.get(name) else {
                return Ok(());
            };
            let rest = export.send(CHUNK_BYTES, |bytes| {
                deliver(LogChunk {
                    log: journal::log_of(name),
                    has_lines: true,
                    bytes,
                })
            })?;
            self.locked(|| {
                let mut record = self.logs_of_visitors()?;
                record.journals.insert(name.to_owned(), rest);
                write(&self.record_of_logs(), &record)
            })
        })
    }

    /// Appends a chunk from the node `sender` to this host's log, or where that could do harm, to `NAME.SENDER` beside it.
    pub fn receive_log(
        &self,
        sender: &str,
        LogChunk {
            log,
            has_lines,
            bytes,
        }: &LogChunk,
    ) -> io::Result<()> {
        let given = self.log_path(log)?;
        let append = || {
            let mut path = resolve(&given)?;
            if !has_lines || usage::is_written_in_place(&path)? {
                path.as_mut_os_string()
                    .push(format!(".{}", sender.replace('/', "_")));
            }
            let directory = Log {
                is_file: false,
                mode: 0o750,
                ..log.clone()
            };
            for ancestor in Vec::from_iter(path.ancestors()).into_iter().rev() {
                if !disk::exists(ancestor)? {
                    create(ancestor, if ancestor == path { log } else { &directory })?;
                }
            }
            let file = open_log(&path, OFlag::O_WRONLY | OFlag::O_APPEND)?;
            let mut file =
                file.ok_or_else(|| io::Error::other("it is not a regular file with one name"))?;
            file.write_all(bytes)?;
            file.sync_data()
        };
        setns::outside(append).map_err(named(&given))
    }

    /// Forgets the logs of the visitor `name`. With the last visitor, it removes what was created, as far as home has that.
    pub(crate) fn close_logs(&self, name: &str) -> io::Result<()> {
        let mut record = self.logs_of_visitors()?;
        if record.visitors.remove(name).is_none() {
            return Ok(());
        }
        record.journals.remove(name);
        if !record.visitors.is_empty() {
            return write(&self.record_of_logs(), &record);
        }
        for path in self.log_files(&record.created)?.values() {
            if let Some(file) = open_log(path, OFlag::O_RDONLY)?
                && record.offset(&file)? == file.metadata()?.len()
            {
                disk::unlink(path)?;
            }
        }
        for log in record.created.iter().rev().filter(|log| !log.is_file) {
            let path = resolve(&self.log_path(log)?)?;
            if fs::read_dir(&path)
                .unless_gone()?
                .is_some_and(|mut entries| entries.next().is_none())
            {
                disk::remove_empty(&path)?;
            }
        }
        fs::remove_file(self.record_of_logs())
    }
}
