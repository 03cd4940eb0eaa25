// SPDX-License-Identifier: GPL-2.0
//! Reaches the entries of a tree whose users may have put a symlink anywhere.

use pmig_host::paths::path_of;
use pmig_sys::command;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use rustix::fs::Mode;
use rustix::fs::OFlags;
use rustix::fs::ResolveFlags;
use rustix::io::Errno;
use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

/// Any file is copied within a file system in this time.
const COPY_LIMIT: Duration = Duration::from_secs(24 * 3600);

/// A name in an open directory, which need not exist.
pub(crate) struct Place {
    parent: OwnedFd,
    /// Leads there through no symlink. Calls that do not follow the last component are safe with it.
    pub(crate) path: PathBuf,
}

impl Place {
    /// Returns `None` unless the parent of the relative `path` is a directory of `tree`.
    pub(crate) fn find(tree: impl AsFd, path: &[u8]) -> io::Result<Option<Self>> {
        let path = Path::new(".").join(path_of(path));
        let (parent, name) = path
            .parent()
            .zip(path.file_name())
            .ok_or(io::ErrorKind::InvalidInput)?;
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let how = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        let parent = match rustix::fs::openat2(tree, parent, flags, Mode::empty(), how) {
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => return Ok(None),
            parent => parent?,
        };
        Ok(Some(Self {
            path: Path::new(&procfs::path::own_fd(parent.as_raw_fd())).join(name),
            parent,
        }))
    }

    /// Moves what is there. A btrfs subvolume or a project quota prevents a rename.
    pub(crate) fn move_to(&self, to: &Self) -> io::Result<()> {
        match fs::rename(&self.path, &to.path) {
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {}
            renamed => return renamed,
        }
        self.copy_to(to)?;
        rustix::fs::syncfs(fs::File::open(to.path.with_file_name("."))?)?;
        // After a crash, the rest of a directory must not be taken for all of it.
        let moved = self.path.with_added_extension("pmig-moved");
        fs::rename(&self.path, &moved)?;
        fs::File::open(self.path.with_file_name("."))?.sync_all()?;
        remove_all(&moved)
    }

    fn copy_to(&self, to: &Self) -> io::Result<()> {
        let for_child = |place: &Self| {
            let parent = procfs::path::fd(std::process::id(), place.parent.as_raw_fd());
            Path::new(&parent).join(place.path.file_name().unwrap_or_default())
        };
        let mut cp = Command::new("cp");
        cp.args([
            "--archive",
            "--no-target-directory",
            "--remove-destination",
            "--",
        ]);
        cp.args([for_child(self), for_child(to)]);
        command::run_within(&mut cp, "cp", COPY_LIMIT).map(drop)
    }

    /// Replaces the file by a copy, which waits at `spare` of the same file system.
    pub(crate) fn renew(&self, spare: &Self) -> io::Result<()> {
        let version = || {
            fs::symlink_metadata(&self.path).map(|own| (own.ino(), own.ctime(), own.ctime_nsec()))
        };
        let before = version()?;
        self.copy_to(spare)?;
        fs::File::open(&spare.path)?.sync_all()?;
        if version()? != before {
            return Err(io::Error::other(
                "a file in use has changed just now: try again",
            ));
        }
        fs::rename(&spare.path, &self.path)
    }

    /// Opens the regular file or directory there. A FIFO in its place does not block.
    pub(crate) fn open(&self, access: OFlags) -> io::Result<fs::File> {
        let flags = access | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        Ok(rustix::fs::open(&self.path, flags, Mode::empty())?.into())
    }
}

/// Removes a file or a tree, if there is one.
pub(crate) fn remove_all(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path).unless_gone()? {
        Some(inode) if inode.is_dir() => fs::remove_dir_all(path),
        Some(_) => fs::remove_file(path),
        None => Ok(()),
    }
}

/// Like [`remove_all`] for a tree that only root can reach, and that may have immutable files.
pub(crate) fn remove_replica(path: &Path) -> io::Result<()> {
    match remove_all(path) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            let mut find = Command::new("find");
            find.arg(path)
                .args(["-xdev", "-type", "f,d", "-exec", "chattr", "-ia", "{}", "+"]);
            command::run_within(&mut find, "chattr", command::LONG)?;
            remove_all(path)
        }
        removed => removed,
    }
}
