// SPDX-License-Identifier: GPL-2.0
//! Reads files of procfs, sysfs and similar file systems with few system calls.
//!
//! These files are generated on read and report no size, so `std::fs` would read them in many small pieces. Many are
//! read while processes are frozen.
#![forbid(unsafe_code)]

pub mod names;

use crate::procfs::names::escape;

use std::fs::File;
use std::io;
use std::io::Read;
use std::path::Path;

/// Initial buffer size, enough for most files.
const INITIAL_CAPACITY: usize = 4096;

/// Reads a whole file, like [`std::fs::read`].
pub fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(INITIAL_CAPACITY);
    // `take` avoids the size query that `File::read_to_end` makes.
    File::open(path)?.take(u64::MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Reads a whole file as text. Names in it may be any bytes, so it is passed through [`escape`]: [`unescape`] a name
/// before using it.
pub fn read_to_string(path: impl AsRef<Path>) -> io::Result<String> {
    Ok(escape(&read(path)?))
}

#[cfg(test)]
mod tests {
    use super::*;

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
