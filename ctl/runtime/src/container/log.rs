// SPDX-License-Identifier: GPL-2.0
//! Moves the log of a Docker container whose driver is `json-file` or `local`.
//!
//! Its files are copied before the destination's container starts, since dockerd does not notice later changes. What the
//! container writes between then and the freeze is written to its streams again there.

use crate::container::json::text;
use crate::container::log_stream::LogSender;
use pmig_host::view;
use pmig_sys::command::Helper;
use pmig_sys::gone::UnlessGone;
use serde::Deserialize;
use serde_json::Value;
use std::fs;
use std::fs::File;
use std::io;
use std::io::BufRead;
use std::io::BufReader;
use std::io::Read;
use std::io::Seek;
use std::io::SeekFrom;
use std::os::unix::fs::FileExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;
use std::process::Command;
use std::process::Stdio;
use std::sync::Arc;

/// The most bytes of log files in an archive, which only a checkpoint has.
pub(crate) const MAX_BYTES: u64 = 200 << 20;

/// No entry is longer: dockerd splits lines at 16 KiB.
const MAX_ENTRY: u64 = 1 << 20;

/// The fd of a stream, and what was written to it.
pub type Output = (u32, Vec<u8>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Format {
    /// A JSON object per line.
    Json,
    /// Each `LogEntry` (api/types/plugins/logdriver/entry.proto) between two copies of its length.
    Protobuf,
}

fn stream(name: &[u8]) -> u32 {
    if name == b"stderr" {
        2
    } else {
        1
    }
}

fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let (own, rest) = bytes.split_at(bytes.iter().position(|byte| byte & 0x80 == 0)? + 1);
    *bytes = rest;
    Some(
        own.iter()
            .rev()
            .fold(0, |sum, byte| sum << 7 | u64::from(byte & 0x7f)),
    )
}

/// Returns the fields of a protobuf message that has only numbers and strings.
fn fields(mut bytes: &[u8]) -> Option<Vec<(u64, u64, &[u8])>> {
    let mut all = Vec::new();
    while !bytes.is_empty() {
        let (key, number) = (varint(&mut bytes)?, varint(&mut bytes)?);
        let (value, rest) =
            bytes.split_at_checked(if key & 7 == 2 { number as usize } else { 0 })?;
        all.push((key >> 3, number, value));
        bytes = rest;
    }
    Some(all)
}

impl Format {
    /// Returns the offset of the first entry of `file` that begins at `offset` or later.
    fn next_entry(self, file: &File, offset: u64) -> io::Result<u64> {
        let mut reader = BufReader::new(file);
        let mut position = reader.seek(SeekFrom::Start(match self {
            Self::Json => offset.saturating_sub(1),
            Self::Protobuf => 0,
        }))?;
        if self == Self::Json && offset != 0 {
            return Ok(position + reader.skip_until(b'\n')? as u64);
        }
        while position < offset {
            let mut length = [0; 4];
            reader.read_exact(&mut length)?;
            let length = u32::from_be_bytes(length);
            reader.seek_relative(i64::from(length) + 4)?;
            position += u64::from(length) + 8;
        }
        Ok(position)
    }

    /// Returns the offset and the bytes of the whole entries in the last `limit` bytes of `file`.
    fn newest(self, mut file: &File, limit: u64) -> io::Result<(u64, Vec<u8>)> {
        let start = self.next_entry(file, file.metadata()?.len().saturating_sub(limit))?;
        let mut bytes = Vec::new();
        file.seek(SeekFrom::Start(start))?;
        file.take(limit).read_to_end(&mut bytes)?;
        bytes.truncate(self.entries(&bytes).map(<[u8]>::len).sum());
        Ok((start, bytes))
    }

    /// Splits `bytes` into entries, up to one that dockerd has not finished.
    fn entries(self, mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
        std::iter::from_fn(move || {
            let length = match self {
                Self::Json => bytes.iter().position(|byte| *byte == b'\n')? + 1,
                Self::Protobuf => u32::from_be_bytes(*bytes.first_chunk()?) as usize + 8,
            };
            let (entry, rest) = bytes.split_at_checked(length)?;
            bytes = rest;
            Some(entry)
        })
    }

    fn decode(self, entry: &[u8]) -> Option<Output> {
        #[derive(Deserialize)]
        struct Line {
            #[serde(default)]
            log: String,
            stream: String,
        }
        if self == Self::Json {
            let line: Line = serde_json::from_slice(entry).ok()?;
            return Some((stream(line.stream.as_bytes()), line.log.into_bytes()));
        }
        let all = fields(&entry[4..entry.len() - 4])?;
        let field = |wanted| all.iter().find(|(name, ..)| *name == wanted);
        let bytes = |wanted| field(wanted).map_or(&[][..], |(.., value)| value);
        // A long line is split into partial entries.
        let is_last = field(4).is_none()
            || fields(bytes(5))?
                .iter()
                .any(|(name, number, _)| (*name, *number) == (1, 1));
        Some((
            stream(bytes(1)),
            [bytes(3), if is_last { b"\n" } else { b"" }].concat(),
        ))
    }
}

/// Returns the current log file of a container on a host with this data root, if its driver has one.
fn locate(own: &Value, root: &Path) -> Option<(PathBuf, Format)> {
    let id = text(own, "/Id");
    let directory = view::on_host(&root.join("containers").join(id));
    match text(own, "/HostConfig/LogConfig/Type") {
        "json-file" => Some((directory.join(format!("{id}-json.log")), Format::Json)),
        "local" => Some((directory.join("local-logs/container.log"), Format::Protobuf)),
        _ => None,
    }
}

/// The files of a log, each with what follows the name of the current one in its own.
pub(crate) type Files = Vec<(String, Vec<u8>)>;

/// Opens the files of the log at `path`, newest first, each with its suffix. Rotated ones may be compressed.
fn open_all(path: &Path) -> io::Result<Vec<(String, File)>> {
    let open = |suffix: String| {
        let file = File::open(with_suffix(path, &suffix))
            .unless_gone()
            .transpose()?;
        Some(file.map(|file| (suffix, file)))
    };
    let rotated = (1..)
        .map_while(|number| open(format!(".{number}")).or_else(|| open(format!(".{number}.gz"))));
    open(String::new()).into_iter().chain(rotated).collect()
}

/// The newest part of a log.
#[derive(Default)]
pub(crate) struct Tail {
    pub(crate) files: Files,
    pub(crate) cursor: Option<LogCursor>,
    /// The size of the older part.
    pub(crate) omitted_bytes: u64,
}

/// Reads the newest entries of a container's log, up to about `limit` bytes.
pub(crate) fn read(own: &Value, root: &Path, limit: u64) -> io::Result<Tail> {
    let Some((path, format)) = locate(own, root) else {
        return Ok(Tail::default());
    };
    let (mut tail, mut room) = (Tail::default(), limit);
    for (suffix, mut file) in open_all(&path)? {
        let (size, mut bytes) = (file.metadata()?.len(), Vec::new());
        if suffix.is_empty() {
            let start;
            (start, bytes) = format.newest(&file, limit)?;
            tail.omitted_bytes = start;
            tail.cursor = Some(LogCursor {
                path: path.clone(),
                format,
                file: Arc::new(file),
                offset: start + bytes.len() as u64,
            });
        } else if tail.omitted_bytes == 0 && size <= room {
            file.read_to_end(&mut bytes)?;
        } else {
            tail.omitted_bytes += size;
            continue;
        }
        room = room.saturating_sub(bytes.len() as u64);
        tail.files.push((suffix, bytes));
    }
    match tail.cursor {
        Some(_) => Ok(tail),
        None => Err(io::Error::other("the log of the container is missing")),
    }
}

/// Opens a container's whole log, up to the returned cursor.
pub(crate) fn open(own: &Value, root: &Path) -> io::Result<(LogSender, Option<LogCursor>)> {
    let (mut sender, mut cursor) = (LogSender::default(), None);
    let Some((path, format)) = locate(own, root) else {
        return Ok((sender, None));
    };
    for (suffix, file) in open_all(&path)? {
        let mut size = file.metadata()?.len();
        if suffix.is_empty() {
            let (start, bytes) = format.newest(&file, MAX_ENTRY)?;
            size = start + bytes.len() as u64;
            cursor = Some(LogCursor {
                path: path.clone(),
                format,
                file: Arc::new(file.try_clone()?),
                offset: size,
            });
        }
        sender.add(suffix, file, size);
    }
    match cursor {
        Some(_) => Ok((sender, cursor)),
        None => Err(io::Error::other("the log of the container is missing")),
    }
}

/// Links a log into a directory of its own, which can be set aside. Returns that, unless the log is empty.
pub(crate) fn link(own: &Value, root: &Path) -> io::Result<Option<PathBuf>> {
    let Some((path, _)) = locate(own, root) else {
        return Ok(None);
    };
    let files = open_all(&path)?;
    let sizes = files.iter().map(|(_, file)| Ok(file.metadata()?.len()));
    if sizes.sum::<io::Result<u64>>()? == 0 {
        return Ok(None);
    }
    let directory = root
        .join("containers")
        .join(text(own, "/Id"))
        .join("pmig-log");
    let links = view::on_host(&directory);
    fs::remove_dir_all(&links).unless_gone()?;
    fs::create_dir(&links)?;
    for (suffix, _) in files {
        fs::hard_link(
            with_suffix(&path, &suffix),
            links.join(format!("log{suffix}")),
        )?;
    }
    Ok(Some(directory))
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    format!("{}{suffix}", path.display()).into()
}

/// Returns the path of a log file of a container that has not been started, and creates its directory.
pub(crate) fn new_path(own: &Value, root: &Path, suffix: &str) -> io::Result<PathBuf> {
    let (path, _) = locate(own, root)
        .filter(|_| !suffix.contains('/'))
        .ok_or(io::ErrorKind::InvalidFilename)?;
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    Ok(with_suffix(&path, suffix))
}

/// Gives such a container the log of another.
pub(crate) fn write(own: &Value, root: &Path, files: &Files) -> io::Result<()> {
    files
        .iter()
        .try_for_each(|(suffix, bytes)| fs::write(new_path(own, root, suffix)?, bytes))
}

/// The end of the part of a log that was copied.
#[derive(Clone, Debug)]
pub struct LogCursor {
    path: PathBuf,
    format: Format,
    /// Kept open, because dockerd may rotate it.
    file: Arc<File>,
    offset: u64,
}

impl PartialEq for LogCursor {
    fn eq(&self, other: &Self) -> bool {
        (&self.path, self.offset) == (&other.path, other.offset)
    }
}

impl Eq for LogCursor {}

fn contents(suffix: &str, mut file: File) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if !suffix.ends_with(".gz") {
        return file.read_to_end(&mut bytes).map(|_| bytes);
    }
    let name = "gzip cannot read the rotated log of the container";
    let mut gzip = Helper::start(
        Command::new("gzip")
            .arg("-d")
            .stdin(file)
            .stdout(Stdio::piped()),
        name,
    )?;
    if let Some(output) = &mut gzip.child.stdout {
        output.read_to_end(&mut bytes)?;
    }
    gzip.finish(0).map(|_| bytes)
}

impl LogCursor {
    /// Returns the contents of the files that dockerd has begun since, oldest first.
    fn successors(&self) -> io::Result<Vec<Vec<u8>>> {
        let (status, mut found) = (self.file.metadata()?, Vec::new());
        // Compression gives it another inode, but its first entry has a timestamp.
        let mut head = vec![0; status.len().min(MAX_ENTRY) as usize];
        for (suffix, file) in open_all(&self.path)? {
            let other = file.metadata()?;
            if other.ino() == status.ino() || other.modified()? < status.modified()? {
                break;
            }
            self.file.read_exact_at(&mut head, 0)?;
            let bytes = contents(&suffix, file)?;
            if !suffix.is_empty() && bytes.starts_with(&head) {
                break;
            }
            found.insert(0, bytes);
        }
        Ok(found)
    }

    /// Returns what has been logged since.
    pub fn rest(&self) -> io::Result<Vec<Output>> {
        let (mut file, mut bytes) = (&*self.file, Vec::new());
        if file.metadata()?.len() < self.offset {
            return Err(io::Error::other(
                "the log of the container was truncated meanwhile: try again",
            ));
        }
        let successors = self.successors()?;
        file.seek(SeekFrom::Start(self.offset))?;
        file.read_to_end(&mut bytes)?;
        bytes.extend(successors.concat());
        let all = self
            .format
            .entries(&bytes)
            .map(|entry| self.format.decode(entry));
        all.collect::<Option<_>>()
            .ok_or_else(|| io::Error::other("the log of the container is damaged"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    fn container(id: &str, driver: &str) -> Value {
        serde_json::json!({ "Id": id, "HostConfig": { "LogConfig": { "Type": driver } } })
    }

    #[test]
    fn a_long_log_is_cut_between_entries_and_kept_whole() -> io::Result<()> {
        for (driver, entry) in [
            ("json-file", &b"123456789\n"[..]),
            ("local", b"\0\0\0\x02ab\0\0\0\x02"),
        ] {
            let (root, own) = (tempfile::tempdir()?, container("a", driver));
            write(
                &own,
                root.path(),
                &vec![
                    (String::new(), entry.repeat(5)),
                    (".1".into(), b"old".into()),
                ],
            )?;
            for limit in [20, 29] {
                let tail = read(&own, root.path(), limit)?;
                assert_eq!(tail.files, [(String::new(), entry.repeat(2))]);
                assert_eq!(
                    (tail.omitted_bytes, tail.cursor.expect("a cursor").offset),
                    (33, 50)
                );
                let kept = link(&own, root.path())?.expect("links");
                assert_eq!(fs::read(kept.join("log"))?, entry.repeat(5));
                assert_eq!(fs::read(kept.join("log.1"))?, b"old");
            }
            let quiet = container("b", driver);
            write(&quiet, root.path(), &vec![(String::new(), Vec::new())])?;
            assert_eq!(link(&quiet, root.path())?, None);
        }
        Ok(())
    }

    #[test]
    fn no_line_is_lost_or_doubled_by_an_unfinished_entry_or_a_rotation() -> io::Result<()> {
        let (root, own) = (tempfile::tempdir()?, container("a", "json-file"));
        let line = |text: &str, stream: &str| {
            format!("{{\"log\":\"{text}\\n\",\"stream\":\"{stream}\"}}\n")
        };
        let (first, second) = (line("1", "stdout"), line("2", "stderr"));
        let (begun, rest) = second.split_at(9);
        let before = vec![
            (String::new(), format!("{first}{begun}").into()),
            (".1.gz".into(), b"old".into()),
        ];
        write(&own, root.path(), &before)?;
        let Tail { files, cursor, .. } = read(&own, root.path(), MAX_BYTES)?;
        assert_eq!(files, [(String::new(), first.into()), before[1].clone()]);
        let cursor = cursor.expect("a cursor");
        assert_eq!(cursor.rest()?, []);
        File::options()
            .append(true)
            .open(&cursor.path)?
            .write_all(rest.as_bytes())?;
        let rename = |from, to| {
            fs::rename(
                with_suffix(&cursor.path, from),
                with_suffix(&cursor.path, to),
            )
        };
        rename(".1.gz", ".2.gz")?;
        rename("", ".1")?;
        fs::write(&cursor.path, line("3", "stdout"))?;
        assert_eq!(cursor.rest()?, [(2, b"2\n".into()), (1, b"3\n".into())]);
        let error =
            write(&own, root.path(), &vec![("/../x".into(), Vec::new())]).expect_err("refused");
        assert_eq!(error.kind(), io::ErrorKind::InvalidFilename);
        Ok(())
    }

    #[test]
    #[ignore = "needs root"]
    fn no_line_is_lost_by_several_rotations_or_a_truncation() -> io::Result<()> {
        let (root, own) = (tempfile::tempdir()?, container("a", "json-file"));
        let line = |number: u32| format!("{{\"log\":\"{number}\",\"stream\":\"stdout\"}}\n");
        write(&own, root.path(), &vec![(String::new(), line(1).into())])?;
        let cursor = read(&own, root.path(), MAX_BYTES)?
            .cursor
            .expect("a cursor");
        let first = File::options().write(true).open(&cursor.path)?;
        let rotated = [".2", ".1"].map(|suffix| with_suffix(&cursor.path, suffix));
        for (path, number) in rotated.iter().zip(2..) {
            fs::rename(&cursor.path, path)?;
            fs::write(&cursor.path, line(number))?;
        }
        let expected = [(1, b"2".to_vec()), (1, b"3".to_vec())];
        assert_eq!(cursor.rest()?, expected);
        assert!(Command::new("gzip").args(rotated).status()?.success());
        assert_eq!(cursor.rest()?, expected);
        first.set_len(0)?;
        let error = cursor.rest().map(drop).expect_err("refused");
        assert!(error.to_string().contains("was truncated"), "{error}");
        Ok(())
    }

    #[test]
    fn only_the_last_part_of_a_line_of_the_local_driver_ends_it() {
        let entry = |rest: &[u8]| {
            let message = [b"\x0a\x06stderr\x10\x96\x01\x1a\x02hi", rest].concat();
            let length = (message.len() as u32).to_be_bytes();
            [&length, &message[..], &length].concat()
        };
        let log = [
            entry(b""),
            entry(b"\x20\x01\x2a\x02\x18\x01"),
            entry(b"\x20\x01\x2a\x02\x08\x01"),
            vec![0, 0, 0, 9],
        ]
        .concat();
        let found: Vec<_> = Format::Protobuf
            .entries(&log)
            .map(|one| Format::Protobuf.decode(one))
            .collect();
        assert_eq!(
            found,
            [&b"hi\n"[..], b"hi", b"hi\n"].map(|text| Some((2, text.to_vec())))
        );
    }
}
