// SPDX-License-Identifier: GPL-2.0
//! Access to procfs: its paths, and one parser for each format that several resources read.
//!
//! Files of procfs and sysfs are generated on read and report no size, so `std::fs` would read them in many small
//! pieces. Many are read while processes are frozen, so all go through [`read`]: the `procfs` crate also opens
//! `/proc/PID` for each task. Its parsers are used where they give the same result. Most reject names that are not
//! UTF-8, or a file that lacks any field they know; each module here says why it has its own.
#![forbid(unsafe_code)]

pub mod cgroup;
pub mod maps;
pub mod mountinfo;
pub mod names;
pub mod path;
pub mod stat;
pub mod status;
pub mod system;
pub mod tasks;

use crate::procfs::names::escape;

use std::fs::File;
use std::io;
use std::io::Read;
use std::path::Path;

/// Initial buffer size, enough for most files.
const INITIAL_CAPACITY: usize = 4096;

/// Reads a whole file, like [`std::fs::read`].
pub fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    bytes_of(&File::open(path)?)
}

/// Like [`read`] for a file that is one record of a `seq_file`, or a sysctl. A short read is its end.
fn read_record(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    let (mut file, mut bytes) = (File::open(path)?, vec![0; INITIAL_CAPACITY]);
    let count = loop {
        match file.read(&mut bytes) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            count => break count?,
        }
    };
    bytes.truncate(count);
    if count == INITIAL_CAPACITY {
        bytes.extend(bytes_of(&file)?);
    }
    Ok(bytes)
}

/// Like [`read_record`], as text.
fn read_record_to_string(path: impl AsRef<Path>) -> io::Result<String> {
    read_record(path).map(into_text)
}

fn bytes_of(file: &File) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(INITIAL_CAPACITY);
    // `take` avoids the size query that `File::read_to_end` makes.
    file.take(u64::MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Reads a whole file as text. Names in it may be any bytes, so it is passed through [`escape`]: call
/// [`names::unescape`] on a name before using it.
pub fn read_to_string(path: impl AsRef<Path>) -> io::Result<String> {
    text_of(&File::open(path)?)
}

/// Like [`read_to_string`], for the rest of an open file.
pub fn text_of(file: &File) -> io::Result<String> {
    bytes_of(file).map(into_text)
}

fn into_text(bytes: Vec<u8>) -> String {
    match String::from_utf8(bytes) {
        Ok(text) if text.is_ascii() => text,
        Ok(text) => escape(text.as_bytes()),
        Err(error) => escape(error.as_bytes()),
    }
}

/// Returns the value of the first line that starts with `key`, in the format of `status`, `fdinfo` and `meminfo`. The
/// key includes its colon.
pub fn field<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    let rest = text.lines().find_map(|line| line.strip_prefix(key))?;
    Some(rest.trim())
}

/// Returns a [`field`] that is given in kB, in bytes.
pub fn size_field(text: &str, key: &str) -> Option<u64> {
    first_number(field(text, key)?)?.checked_mul(1024)
}

fn first_number(text: &str) -> Option<u64> {
    text.split_ascii_whitespace().next()?.parse().ok()
}

/// Parses a list of PIDs or UIDs.
pub fn numbers(text: &str) -> Vec<u32> {
    let words = text.split_ascii_whitespace();
    words.filter_map(|word| word.parse().ok()).collect()
}

/// Returns the inode number in the target of a file descriptor's magic link, if that is a socket.
pub fn socket_inode(target: impl AsRef<Path>) -> Option<u64> {
    let rest = target.as_ref().to_str()?.strip_prefix("socket:[")?;
    rest.strip_suffix(']')?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_link_of_a_socket_gives_an_inode() {
        let targets = ["socket:[72]", "pipe:[72]", "/socket:[72]"];
        assert_eq!(targets.map(socket_inode), [Some(72), None, None]);
    }

    #[test]
    fn fields_are_found_by_their_whole_key() {
        let text = "SwapPss:  2 kB\nPss:\t3 kB\nNew: a:b\n";
        assert_eq!(size_field(text, "Pss:"), Some(3072));
        assert_eq!(field(text, "New:"), Some("a:b"));
        assert_eq!(field(text, "Swap:"), None);
    }

    #[test]
    fn files_of_any_length_are_read() {
        let status = read_to_string("/proc/self/status").expect("a status");
        assert!(status.starts_with("Name:") && status.ends_with('\n'));
        let file = tempfile::NamedTempFile::new().expect("a file");
        let long = vec![7; 3 * INITIAL_CAPACITY + 1];
        std::fs::write(&file, &long).expect("written");
        assert_eq!(read(&file).expect("read"), long);
        assert!(read("/proc/0").is_err());
    }
}
