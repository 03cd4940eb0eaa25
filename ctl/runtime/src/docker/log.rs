// SPDX-License-Identifier: GPL-2.0
//! Moves the log of a container whose driver is `json-file` or `local`.
//!
//! Its files are copied before the destination's container starts, since dockerd does not notice later changes. What the
//! container writes between then and the freeze is written to its streams again there.

use crate::container::json::text;
use pmig_host::view;
use pmig_sys::gone::UnlessGone;
use serde::Deserialize;
use serde_json::Value;
use std::fs;
use std::fs::File;
use std::io;
use std::io::Read;
use std::io::Seek;
use std::io::SeekFrom;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;

/// The most bytes of log files that are sent. They are part of a message.
pub(super) const MAX_BYTES: u64 = 200 << 20;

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
pub(super) type Files = Vec<(String, Vec<u8>)>;

/// Reads the log of a container.
pub(super) fn read(own: &Value, root: &Path) -> io::Result<(Files, Option<LogCursor>)> {
    let Some((path, format)) = locate(own, root) else {
        return Ok((Vec::new(), None));
    };
    let mut rest = MAX_BYTES;
    let mut read = |file: &File| {
        let mut bytes = Vec::new();
        let large = || {
            io::Error::other(format!(
                "the log of the container exceeds {} MiB; limit it with --log-opt max-size",
                MAX_BYTES >> 20
            ))
        };
        rest = rest
            .checked_sub(file.take(rest + 1).read_to_end(&mut bytes)? as u64)
            .ok_or_else(large)?;
        io::Result::Ok(bytes)
    };
    let file = File::open(&path)?;
    let mut current = read(&file)?;
    current.truncate(format.entries(&current).map(<[u8]>::len).sum());
    let cursor = LogCursor {
        path: path.clone(),
        format,
        file: Arc::new(file),
        offset: current.len() as u64,
    };
    let mut files = vec![(String::new(), current)];
    // Rotated files, which may be compressed.
    for number in 1.. {
        let open = |suffix: String| {
            Some((
                suffix.clone(),
                File::open(with_suffix(&path, &suffix))
                    .unless_gone()
                    .transpose()?,
            ))
        };
        let Some((suffix, file)) =
            open(format!(".{number}")).or_else(|| open(format!(".{number}.gz")))
        else {
            break;
        };
        files.push((suffix, read(&file?)?));
    }
    Ok((files, Some(cursor)))
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    format!("{}{suffix}", path.display()).into()
}

/// Gives a container that has not been started the log of another.
pub(super) fn write(own: &Value, root: &Path, files: &Files) -> io::Result<()> {
    let Some((path, _)) = locate(own, root) else {
        return Ok(());
    };
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    files
        .iter()
        .try_for_each(|(suffix, bytes)| match suffix.contains('/') {
            true => Err(io::ErrorKind::InvalidFilename.into()),
            false => fs::write(with_suffix(&path, suffix), bytes),
        })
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

impl LogCursor {
    /// Returns what has been logged since.
    pub fn rest(&self) -> io::Result<Vec<Output>> {
        let (mut file, mut bytes) = (&*self.file, Vec::new());
        let current = File::open(&self.path).unless_gone()?;
        file.seek(SeekFrom::Start(self.offset))?;
        file.read_to_end(&mut bytes)?;
        if let Some(mut current) = current {
            if current.metadata()?.ino() != file.metadata()?.ino() {
                current.read_to_end(&mut bytes)?;
            }
        }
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
        let (files, cursor) = read(&own, root.path())?;
        assert_eq!(files, [(String::new(), first.into()), before[1].clone()]);
        let cursor = cursor.expect("a cursor");
        assert_eq!(cursor.rest()?, []);
        File::options()
            .append(true)
            .open(&cursor.path)?
            .write_all(rest.as_bytes())?;
        fs::remove_file(&cursor.path)?;
        fs::write(&cursor.path, line("3", "stdout"))?;
        assert_eq!(cursor.rest()?, [(2, b"2\n".into()), (1, b"3\n".into())]);
        assert!(write(&own, root.path(), &vec![("/../x".into(), Vec::new())]).is_err());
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
