// SPDX-License-Identifier: GPL-2.0
//! Walks a directory tree, parents first.
//!
//! Each entry is looked up in its open directory, and no symlink is followed, because the owner may swap a directory for one
//! meanwhile. The caller decides what is inspected and entered, so it can stay clear of a mount whose server may not answer.

use crate::file;
use crate::file::Status;
use rustix::fs;
use rustix::fs::Dir;
use rustix::fs::Mode;
use rustix::fs::OFlags;
use rustix::io::Errno;
use std::ffi::CString;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;

/// A name in a tree, which may be gone again.
#[derive(Debug)]
pub struct Entry {
    /// The label of the walk, and the names below its root.
    pub path: Vec<u8>,
    /// What `name` is relative to. With an empty name, it is the entry itself.
    base: Option<Arc<OwnedFd>>,
    name: CString,
}

impl Entry {
    fn base(&self) -> BorrowedFd<'_> {
        self.base.as_ref().map_or(fs::CWD, AsFd::as_fd)
    }

    /// Returns its status, without waiting for a file server.
    pub fn status(&self) -> io::Result<Status> {
        let flags = libc::AT_EMPTY_PATH
            | libc::AT_SYMLINK_NOFOLLOW
            | libc::AT_NO_AUTOMOUNT
            | libc::AT_STATX_DONT_SYNC;
        file::statx(self.base().as_raw_fd(), &self.name, flags)
    }

    /// Opens it with `O_PATH`. From then on, it is that inode, whatever happens to its name.
    pub fn pin(&mut self) -> io::Result<Arc<OwnedFd>> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let handle = Arc::new(fs::openat(self.base(), &self.name, flags, Mode::empty())?);
        (self.base, self.name) = (Some(handle.clone()), CString::default());
        Ok(handle)
    }
}

/// Yields the root, and then the entries of each directory that the caller [enters](Self::enter).
#[derive(Debug)]
pub struct Walk {
    root: Option<Entry>,
    /// The directories from the root down to the current one.
    levels: Vec<(Vec<u8>, Arc<OwnedFd>, Dir)>,
}

impl Walk {
    /// Begins at `root`, whose [`Entry::path`] is `label`.
    pub fn new(root: &Path, label: &[u8]) -> io::Result<Self> {
        let root = Entry {
            path: label.to_vec(),
            base: None,
            name: CString::new(root.as_os_str().as_bytes())?,
        };
        Ok(Self {
            root: Some(root),
            levels: Vec::new(),
        })
    }

    /// Has the contents of `entry` come next, unless it is no directory, or is gone.
    pub fn enter(&mut self, entry: &Entry) -> io::Result<()> {
        let name = if entry.name.is_empty() {
            c"."
        } else {
            &entry.name
        };
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let directory = match fs::openat(entry.base(), name, flags, Mode::empty()) {
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => return Ok(()),
            directory => directory?,
        };
        let (mut prefix, names) = (entry.path.clone(), Dir::new(directory.try_clone()?)?);
        prefix.extend(
            entry
                .path
                .last()
                .filter(|last| **last != b'/')
                .map(|_| b'/'),
        );
        self.levels.push((prefix, Arc::new(directory), names));
        Ok(())
    }

    /// Returns the next entry, or `None` at the end.
    pub fn advance(&mut self) -> io::Result<Option<Entry>> {
        while let Some((prefix, directory, names)) = self.levels.last_mut() {
            match names.read().transpose()? {
                Some(found) if matches!(found.file_name().to_bytes(), b"." | b"..") => {}
                Some(found) => {
                    return Ok(Some(Entry {
                        path: [prefix, found.file_name().to_bytes()].concat(),
                        base: Some(directory.clone()),
                        name: found.file_name().to_owned(),
                    }))
                }
                None => drop(self.levels.pop()),
            }
        }
        Ok(self.root.take())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn a_directory_that_is_swapped_for_a_symlink_leads_nowhere_else() -> io::Result<()> {
        for (pins, expected) in [
            (false, &["/", "/sub"][..]),
            (true, &["/", "/sub", "/sub/own"]),
        ] {
            let (root, outside) = (tempfile::tempdir()?, tempfile::tempdir()?);
            let sub = root.path().join("sub");
            std::fs::create_dir_all(sub.join("own"))?;
            let (mut walk, mut paths) = (Walk::new(root.path(), b"/")?, Vec::new());
            while let Some(mut entry) = walk.advance()? {
                if entry.path == b"/sub" {
                    pins.then(|| entry.pin()).transpose()?;
                    std::fs::rename(&sub, outside.path().join("secret"))?;
                    symlink(outside.path(), &sub)?;
                }
                walk.enter(&entry)?;
                paths.push(entry.path.escape_ascii().to_string());
            }
            assert_eq!(paths, expected);
        }
        Ok(())
    }
}
