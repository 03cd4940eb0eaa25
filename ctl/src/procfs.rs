// SPDX-License-Identifier: GPL-2.0
//! Files of procfs, sysfs and the like. The kernel makes up what is in them when they are read, and says no size, for which `std::fs`
//! reads them in many small pieces; many are read while processes stand still.
#![forbid(unsafe_code)]

mod names;

pub use names::escape;
pub use names::unescape;
pub use names::unescape_path;

use std::fs::File;
use std::io;
use std::io::Read;
use std::path::Path;

/// More than most of them hold.
const USUAL: usize = 4096;

/// What [`std::fs::read`] gives.
pub fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(USUAL);
    // A `File` would be asked for its size.
    File::open(path)?.take(u64::MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The file as text. Names in it may be any bytes, so it is passed through [`escape`]: [`unescape`] a name before it is used.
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
        let long = vec![7; 3 * USUAL + 1];
        std::fs::write(&file, &long).expect("written");
        assert_eq!(read(&file).expect("read"), long);
        assert!(read("/proc/0").is_err());
    }
}
