// SPDX-License-Identifier: GPL-2.0
//! Finds inodes by reading the directories of a file system, breadth first and only as far as needed.

use nix::fcntl::openat2;
use nix::fcntl::OFlag;
use nix::fcntl::OpenHow;
use nix::fcntl::ResolveFlag;
use nix::sys::statfs;
use pmig_sys::file;
use pmig_sys::procfs;
use std::collections::HashMap;
use std::collections::VecDeque;
use std::ffi::CString;
use std::fs;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::DirEntryExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::path::PathBuf;

/// A walk gives up after so many inodes.
const MAX_INODES: usize = 500_000;

pub(super) fn is_overlay(path: &Path) -> bool {
    statfs::statfs(path).is_ok_and(|found| found.filesystem_type() == statfs::OVERLAYFS_SUPER_MAGIC)
}

/// A walk below the mount points of one file system.
pub(super) struct Walk {
    points: Vec<PathBuf>,
    /// The directories to read: the index of a mount point, and a path relative to it.
    queue: VecDeque<(usize, PathBuf)>,
    /// The paths of each inode number. A mount may hide some.
    seen: HashMap<u64, Vec<PathBuf>>,
}

impl Walk {
    pub(super) fn new(points: Vec<PathBuf>) -> Self {
        Self {
            queue: (0..points.len())
                .map(|index| (index, PathBuf::new()))
                .collect(),
            points,
            seen: HashMap::new(),
        }
    }

    /// Returns what `verify` says of the first path of `inode` that it accepts.
    pub(super) fn find<T>(&mut self, inode: u64, verify: impl Fn(&Path) -> Option<T>) -> Option<T> {
        let first = |paths: &[PathBuf]| paths.iter().find_map(|path| verify(path));
        if let Some(found) = first(&self.points) {
            return Some(found);
        }
        loop {
            if let Some(found) = self.seen.get(&inode).and_then(|paths| first(paths)) {
                return Some(found);
            }
            let (index, below) = self
                .queue
                .pop_front()
                .filter(|_| self.seen.len() < MAX_INODES)?;
            // The inode may be elsewhere. If it is not, its watch is refused.
            if let Err(error) = self.read(index, &below) {
                tracing::debug!(%error, ?below, "cannot search a directory for a watched file");
            }
        }
    }

    /// It does not cross mounts, whose server might be frozen.
    fn read(&mut self, index: usize, below: &Path) -> std::io::Result<()> {
        let point = &self.points[index];
        let root = File::options()
            .read(true)
            .custom_flags(libc::O_PATH)
            .open(point)?;
        let how = OpenHow::new()
            .flags(OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC)
            .resolve(ResolveFlag::RESOLVE_NO_XDEV | ResolveFlag::RESOLVE_NO_SYMLINKS);
        let directory = openat2(&root, &Path::new(".").join(below), how)?;
        let link = procfs::path::own_fd(directory.as_raw_fd());
        // overlayfs may list a directory with the inode number that it has in its layer.
        let renumbers = is_overlay(Path::new(&link));
        for entry in fs::read_dir(link)? {
            let entry = entry?;
            let (relative, is_directory) =
                (below.join(entry.file_name()), entry.file_type()?.is_dir());
            let inode = match renumbers && is_directory {
                true => {
                    file::cached_status_of_path(&CString::new(
                        entry.path().into_os_string().into_vec(),
                    )?)?
                    .inode
                }
                false => entry.ino(),
            };
            self.seen
                .entry(inode)
                .or_default()
                .push(point.join(&relative));
            if is_directory {
                self.queue.push_back((index, relative));
            }
        }
        Ok(())
    }
}
