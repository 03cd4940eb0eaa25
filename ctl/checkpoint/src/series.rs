// SPDX-License-Identifier: GPL-2.0
//! A directory with the numbered checkpoints of one job. Their names say which are increments, so that an encrypted series
//! can be pruned.

use crate::error::ReadError;
use std::ffi::OsStr;
use std::fs;
use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// The usual ending of a checkpoint's name.
pub const SUFFIX: &str = ".pmig";
/// How the names of the files beside checkpoints begin.
pub const PREFIX: &str = ".pmig-";

/// Returns whether a path looks like that of a checkpoint, or of a file beside one. Checkpoints leave those out.
pub fn is_own(path: &[u8]) -> bool {
    let name = path.rsplit(|byte| *byte == b'/').next().unwrap_or(path);
    name.starts_with(PREFIX.as_bytes()) || name.ends_with(SUFFIX.as_bytes())
}

/// One file of a series.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Member {
    /// From 1.
    pub number: u32,
    /// Whether it needs the one before.
    pub is_increment: bool,
}

impl Member {
    /// Returns its file name.
    pub fn name(self) -> String {
        format!(
            "{:06}.{}{SUFFIX}",
            self.number,
            if self.is_increment { "inc" } else { "full" }
        )
    }

    /// Parses a file name.
    pub fn named(name: &OsStr) -> Option<Self> {
        let (number, rest) = name.to_str()?.split_once('.')?;
        let own = Self {
            number: number.parse().ok()?,
            is_increment: rest.starts_with("inc"),
        };
        (*name == *own.name()).then_some(own)
    }
}

/// Lists a series, oldest first.
pub fn list(directory: &Path) -> io::Result<Vec<Member>> {
    let mut all = Vec::new();
    for entry in fs::read_dir(directory)? {
        all.extend(Member::named(&entry?.file_name()));
    }
    all.sort();
    Ok(all)
}

/// Opens a file in a directory to which others may write.
pub fn open(path: &Path) -> io::Result<File> {
    File::options()
        .read(true)
        .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK)
        .open(path)
}

/// Opens `last` and the files that it needs, oldest first.
pub fn open_chain(directory: &Path, last: Member) -> Result<Vec<File>, ReadError> {
    let mut all = list(directory)?;
    all.retain(|one| *one <= last);
    let full = all
        .iter()
        .rposition(|one| !one.is_increment)
        .ok_or(ReadError::Parent)?;
    all[full..]
        .iter()
        .map(|one| Ok(open(&directory.join(one.name()))?))
        .collect()
}

/// Removes the files that none of the last `keep` checkpoints needs. A crash leaves no increment without its predecessor.
pub fn prune(directory: &Path, keep: usize) -> io::Result<()> {
    let all = list(directory)?;
    let oldest = all.len().saturating_sub(keep);
    let is_start = |index: &usize| all.get(*index).is_none_or(|one| !one.is_increment);
    let needed = (0..=oldest).rev().find(is_start).unwrap_or(0);
    all[..needed]
        .iter()
        .rev()
        .try_for_each(|one| fs::remove_file(directory.join(one.name())))
}
