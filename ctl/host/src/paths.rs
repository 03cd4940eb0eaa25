// SPDX-License-Identifier: GPL-2.0
//! Paths as the image holds them: absolute, and as bytes.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

pub use pmig_sys::procfs::mountinfo::is_below;

/// Converts a path of an image to a [`Path`].
pub fn path_of(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}

/// Splits an absolute path into directory and file name. Returns `None` if it is relative or has no file name.
pub fn split(path: &[u8]) -> Option<(&[u8], &[u8])> {
    let slash = path.iter().rposition(|byte| *byte == b'/')?;
    let (directory, name) = (path.get(..slash)?, path.get(slash + 1..)?);
    let is_name = !name.is_empty() && name != b"." && name != b"..";
    let is_absolute = path.first() == Some(&b'/');
    let directory = if directory.is_empty() {
        b"/"
    } else {
        directory
    };
    (is_name && is_absolute).then_some((directory, name))
}

/// Returns whether `path` is absolute and has no `.`, `..` or empty component.
pub fn is_plain(path: &[u8]) -> bool {
    let is_part = |part: &[u8]| !part.is_empty() && part != b"." && part != b"..";
    !path.contains(&0)
        && path
            .strip_prefix(b"/")
            .is_some_and(|rest| rest.split(|byte| *byte == b'/').all(is_part))
}

/// Returns the ancestor directories of `path` from the top down, excluding `/`.
pub fn ancestor_directories(path: &[u8]) -> Vec<&[u8]> {
    let mut ways = Vec::new();
    let mut rest = split(path);
    while let Some((directory, _)) = rest {
        if directory != b"/" {
            ways.push(directory);
        }
        rest = split(directory);
    }
    ways.reverse();
    ways
}
