// SPDX-License-Identifier: GPL-2.0
//! Positions in directories, which are cookies of one file system.

use nix::dir::Dir;
use std::fs::File;
use std::io;
use std::io::Seek;
use std::io::SeekFrom;

/// Returns whether no entry follows `position`.
pub(super) fn is_end(mut directory: File, position: u64) -> io::Result<bool> {
    directory.seek(SeekFrom::Start(position))?;
    let mut entries = Dir::from_fd(directory.into())?.into_iter();
    Ok(entries.next().transpose()?.is_none())
}

/// Returns the position after the last entry.
pub(crate) fn end(mut directory: File) -> io::Result<u64> {
    let mut entries = Dir::from_fd(directory.try_clone()?.into())?.into_iter();
    entries.try_for_each(|entry| entry.map(drop))?;
    directory.stream_position()
}
