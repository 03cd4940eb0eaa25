// SPDX-License-Identifier: GPL-2.0
//! What the destination has been sent of a root file system, and so what the freeze must add.
//!
//! An entry is current there if tar has listed it, it is the inode that it was before, and neither its ctime nor its mtime
//! is as late as the start of the copy. Later mtimes are clamped in the archive, so the destination cannot take a file that
//! was written while tar read it for the same.

use nix::time::clock_gettime;
use nix::time::ClockId;
use pmig_sys::file::Status;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::walk::Walk;
use pmig_sys::xattr;
use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::io::BufRead;
use std::io::BufReader;
use std::io::Seek;
use std::os::fd::AsRawFd;
use std::path::Path;

/// Seconds before the start of the copy that count as after it: timestamps are coarse, and a write sets them first.
const MARGIN: i64 = 2;

/// The inode number and file type of each path, as the container sees it.
type Inodes = HashMap<Vec<u8>, (u64, u32)>;
/// The NUL-terminated names of the extended attributes of each directory that has any.
type Xattrs = HashMap<Vec<u8>, Vec<u8>>;

/// How the destination's entry compares with the source's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// It is current.
    None,
    /// It is missing, or can be updated.
    Updated,
    /// It must be removed first: it has another type, or may have the same size and mtime.
    Replaced,
}

/// The entries that the destination has.
#[derive(PartialEq, Eq)]
pub struct Baseline {
    start: i64,
    /// An entry that was created during the copy has the inode 0, and the type 0 unless it is a directory.
    sent: Inodes,
    xattrs: Xattrs,
}

impl std::fmt::Debug for Baseline {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            formatter,
            "{} entries since {}",
            self.sent.len(),
            self.start
        )
    }
}

impl Baseline {
    /// Compares the entry at `path`, which has this `status` now.
    pub fn change(&self, path: &[u8], status: &Status) -> Change {
        let Some(&(inode, kind)) = self.sent.get(path) else {
            return Change::Updated;
        };
        // The destination's copy has an mtime of at most `start`, so only a later one tells the two apart.
        let is_written = (status.mtime_seconds, status.mtime_nanoseconds) > (self.start, 0);
        match status.kind() {
            now if now != kind => Change::Replaced,
            _ if inode == status.inode && !is_written && status.ctime_seconds < self.start => {
                Change::None
            }
            libc::S_IFDIR => Change::Updated,
            libc::S_IFREG if is_written => Change::Updated,
            _ => Change::Replaced,
        }
    }

    /// Fails if the directory `path`, which the caller reaches as `directory`, has lost an extended attribute since the start
    /// of the copy. The destination would keep that.
    pub fn require_xattrs(&self, path: &[u8], directory: &Path) -> io::Result<()> {
        let Some(before) = self.xattrs.get(path) else {
            return Ok(());
        };
        let now = xattr::names(directory)?;
        let now: Vec<&[u8]> = now.split(|byte| *byte == 0).collect();
        match before
            .split(|byte| *byte == 0)
            .find(|name| !now.contains(name))
        {
            Some(name) => Err(io::Error::other(format!(
                "try again, since {} was removed during the copy",
                name.escape_ascii()
            ))),
            None => Ok(()),
        }
    }

    /// Returns the paths that the destination has.
    pub fn paths(&self) -> impl Iterator<Item = &[u8]> {
        self.sent.keys().map(Vec::as_slice)
    }
}

/// A baseline whose archive is being written.
#[derive(Debug)]
pub(crate) struct PendingBaseline {
    /// In seconds since the epoch.
    pub(crate) start: i64,
    before: Inodes,
    xattrs: Xattrs,
    /// What precedes the container's paths in the archive.
    prefix: Vec<u8>,
    /// tar's `--index-file`.
    index: File,
}

impl PendingBaseline {
    /// Lists the root directory `root`, which is `prefix` in the archive.
    pub(crate) fn new(root: &Path, prefix: Vec<u8>, index: File) -> io::Result<Self> {
        let start = clock_gettime(ClockId::CLOCK_REALTIME)?.tv_sec() - MARGIN;
        // Writeback write-protects mapped pages, so that the next write to each sets the mtime.
        nix::unistd::syncfs(File::open(root)?)?;
        let (before, xattrs) = list(root)?;
        Ok(Self {
            start,
            before,
            xattrs,
            prefix,
            index,
        })
    }

    pub(crate) fn complete(mut self) -> io::Result<Baseline> {
        let mut sent = Inodes::new();
        self.index.rewind()?;
        for line in BufReader::new(self.index).split(b'\n') {
            let name = unescape(&line?);
            let Some(path) = name
                .strip_prefix(self.prefix.as_slice())
                .filter(|path| path.starts_with(b"/"))
            else {
                continue;
            };
            let (path, kind) = match path.strip_suffix(b"/") {
                Some(b"") => (path, libc::S_IFDIR),
                Some(directory) => (directory, libc::S_IFDIR),
                None => (path, 0),
            };
            let known = self
                .before
                .remove(path)
                .filter(|(_, own)| (*own == libc::S_IFDIR) == (kind == libc::S_IFDIR));
            sent.insert(path.to_vec(), known.unwrap_or((0, kind)));
        }
        match sent.contains_key(&b"/"[..]) {
            true => Ok(Baseline {
                start: self.start,
                sent,
                xattrs: self.xattrs,
            }),
            false => Err(io::Error::other("tar has not listed the root directory")),
        }
    }
}

/// Lists a tree that changes meanwhile. What it misses is sent again.
fn list(root: &Path) -> io::Result<(Inodes, Xattrs)> {
    // The final slash follows a symlink.
    let (mut walk, mut all, mut xattrs) = (
        Walk::new(&root.join(""), b"/")?,
        Inodes::new(),
        Xattrs::new(),
    );
    while let Some(mut entry) = walk.advance()? {
        let Some(status) = entry.status().unless_gone()? else {
            continue;
        };
        if status.kind() == libc::S_IFDIR {
            let Some(handle) = entry.pin().unless_gone()? else {
                continue;
            };
            let names = xattr::names(&procfs::path::own_fd(handle.as_raw_fd()))?;
            xattrs.extend((!names.is_empty()).then(|| (entry.path.clone(), names)));
            walk.enter(&entry)?;
        }
        all.insert(entry.path, (status.inode, status.kind()));
    }
    // The engine may give the root directory another owner or mode than the archive has, so that is always sent again.
    all.remove(&b"/"[..]);
    Ok((all, xattrs))
}

/// Undoes `--quoting-style=escape` of tar(1).
fn unescape(mut line: &[u8]) -> Vec<u8> {
    let mut name = Vec::new();
    loop {
        let byte;
        (byte, line) = match line {
            [] => return name,
            [b'\\', high @ b'0'..=b'3', middle, low, rest @ ..] => {
                ((high & 7) << 6 | (middle & 7) << 3 | low & 7, rest)
            }
            [b'\\', letter, rest @ ..] => {
                // The control characters from 7 on.
                let control = b"abtnvfr".iter().position(|own| own == letter);
                (control.map_or(*letter, |index| 7 + index as u8), rest)
            }
            [byte, rest @ ..] => (*byte, rest),
        };
        name.push(byte);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsFd;

    #[test]
    fn a_changed_file_with_the_clamped_mtime_is_replaced() -> io::Result<()> {
        let file = tempfile::tempfile()?;
        file.set_modified(std::time::UNIX_EPOCH)?;
        let status = pmig_sys::file::status_of(file.as_fd())?;
        let baseline = Baseline {
            start: 0,
            sent: [(b"/file".to_vec(), (status.inode, libc::S_IFREG))].into(),
            xattrs: Xattrs::new(),
        };
        assert_eq!(baseline.change(b"/file", &status), Change::Replaced);
        Ok(())
    }

    #[test]
    fn a_removed_attribute_of_a_directory_fails_the_copy() -> io::Result<()> {
        let root = tempfile::tempdir()?;
        let name = root.path().to_owned();
        xattr::change(&name, c"user.note", Some((&b"1"[..], 0)))?;
        let (sent, xattrs) = list(root.path())?;
        assert_eq!(sent, Inodes::new());
        let baseline = Baseline {
            start: 0,
            sent,
            xattrs,
        };
        baseline.require_xattrs(b"/", &name)?;
        xattr::change(&name, c"user.note", None)?;
        let error = baseline.require_xattrs(b"/", &name).expect_err("a removal");
        assert!(error.to_string().contains("user.note was removed"));
        Ok(())
    }
}
