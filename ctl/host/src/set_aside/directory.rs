// SPDX-License-Identifier: GPL-2.0
//! Renames, copies and deletes directories, without following the symlinks of other users.

use crate::paths::path_of;
use crate::symlinks;
use crate::symlinks::Parent;
use nix::errno::Errno;
use nix::fcntl::openat;
use nix::fcntl::renameat;
use nix::fcntl::renameat2;
use nix::fcntl::OFlag;
use nix::fcntl::RenameFlags;
use nix::sys::stat::fstat;
use nix::sys::stat::Mode;
use nix::sys::statvfs::fstatvfs;
use nix::unistd::unlinkat;
use nix::unistd::UnlinkatFlags;
use pmig_sys::command;
use pmig_sys::gone::UnlessGone;
use pmig_sys::mount;
use pmig_sys::procfs;
use std::ffi::CString;
use std::fs;
use std::fs::File;
use std::fs::Metadata;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;
use std::process::Command;

/// The name of a directory, which need not exist, in its open parent.
#[derive(Debug)]
pub struct Directory {
    parent: File,
    /// Without symlinks.
    pub(super) path: PathBuf,
}

impl Directory {
    /// Opens the parent of the absolute `path`.
    pub fn at(path: &Path) -> io::Result<Self> {
        let (parent, name) = path
            .parent()
            .zip(path.file_name())
            .filter(|_| path.is_absolute())
            .ok_or(io::ErrorKind::InvalidInput)?;
        // A symlink stands for its target.
        let path = match symlinks::resolve(path.as_os_str().as_bytes(), true).unless_gone()? {
            Some(resolved) => path_of(&resolved).components().collect(),
            None => path_of(&symlinks::resolve(parent.as_os_str().as_bytes(), true)?).join(name),
        };
        let bytes = path.as_os_str().as_bytes();
        let parent = openat(
            Parent::of(bytes)?.entry(bytes).0,
            ".",
            OFlag::O_CLOEXEC,
            Mode::empty(),
        )?
        .into();
        Ok(Self { parent, path })
    }

    /// Returns a path to `name` in its parent, which also works in a child process.
    fn beside(&self, name: impl AsRef<Path>) -> PathBuf {
        Path::new(&procfs::path::fd(
            std::process::id(),
            self.parent.as_raw_fd(),
        ))
        .join(name)
    }

    /// Returns its last component.
    pub fn name(&self) -> &Path {
        Path::new(self.path.file_name().unwrap_or_default())
    }

    /// Returns the UIDs of its parent and its grandparent.
    pub fn ancestor_owners(&self) -> io::Result<[u32; 2]> {
        Ok([
            self.parent.metadata()?.uid(),
            fs::metadata(self.beside(".."))?.uid(),
        ])
    }

    pub(super) fn metadata(&self) -> io::Result<Option<Metadata>> {
        fs::symlink_metadata(self.beside(self.name())).unless_gone()
    }

    /// Fails unless its parent is closed to other users.
    pub(super) fn require_private(self) -> io::Result<Self> {
        let parent = self.parent.metadata()?;
        if parent.uid() != nix::unistd::geteuid().as_raw() || parent.mode() & 0o777 != 0o700 {
            return Err(io::Error::other(format!(
                "other users have access to {}",
                self.path.display()
            )));
        }
        Ok(self)
    }

    /// Returns the name that it has while it is copied or deleted.
    fn partial(&self) -> PathBuf {
        let mut path = self.beside(self.name()).into_os_string();
        path.push(".pmig-partial");
        path.into()
    }

    /// Renames it to `to`, which is missing or empty. Returns `false` if that takes a copy.
    pub fn rename(&self, to: &Self) -> io::Result<bool> {
        let renamed = match renameat(&self.parent, self.name(), &to.parent, to.name()) {
            Err(Errno::EXDEV) => self.rename_beneath_mounts(to)?,
            renamed => renamed,
        };
        if matches!(renamed, Err(Errno::EXDEV | Errno::EBUSY)) {
            return Ok(false);
        }
        renamed?;
        to.parent.sync_all()?;
        self.parent.sync_all().map(|()| true)
    }

    /// Puts an empty file at `name` in it, where it may have an empty directory. Nothing that has contents is replaced.
    pub fn occupy(&self, name: &str) -> io::Result<()> {
        let flags = OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        let own = openat(
            &self.parent,
            self.name(),
            flags | OFlag::O_DIRECTORY,
            Mode::empty(),
        )?;
        match unlinkat(&own, name, UnlinkatFlags::RemoveDir) {
            // An earlier call has been here.
            Err(Errno::ENOTDIR) => return Ok(()),
            Err(Errno::ENOENT) => {}
            removed => removed?,
        }
        openat(
            &own,
            name,
            flags | OFlag::O_CREAT | OFlag::O_EXCL,
            Mode::empty(),
        )?;
        File::from(own).sync_all()
    }

    /// Swaps it with `other`, which has the same parent.
    pub(super) fn exchange(&self, other: &Self) -> io::Result<()> {
        renameat2(
            &self.parent,
            self.name(),
            &other.parent,
            other.name(),
            RenameFlags::RENAME_EXCHANGE,
        )?;
        self.parent.sync_all()
    }

    /// Makes its name, which must be free, a hard link to `file`.
    pub(super) fn link(&self, file: &Path) -> io::Result<()> {
        fs::hard_link(file, self.beside(self.name()))?;
        self.parent.sync_all()
    }

    /// rename(2) crosses no mount point, even within a file system, and engines bind their directories onto themselves.
    fn rename_beneath_mounts(&self, to: &Self) -> io::Result<nix::Result<()>> {
        let common = self
            .path
            .ancestors()
            .skip(1)
            .find(|path| to.path.starts_with(path))
            .unwrap_or(Path::new("/"));
        // It has no submounts. An unbindable mount has no such clone.
        let clone = mount::copy(&CString::new(common.as_os_str().as_bytes())?, false)
            .unless_unreadable()?;
        let reopen = |directory: &Self| {
            let path = Path::new(".").join(directory.path.parent()?.strip_prefix(common).ok()?);
            let parent = openat(
                clone.as_ref()?,
                &path,
                OFlag::O_PATH | OFlag::O_CLOEXEC,
                Mode::empty(),
            )
            .ok()?;
            let (found, wanted) = (fstat(&parent).ok()?, fstat(&directory.parent).ok()?);
            ((found.st_dev, found.st_ino) == (wanted.st_dev, wanted.st_ino)).then_some(parent)
        };
        Ok(match reopen(self).zip(reopen(to)) {
            Some((old, new)) => renameat(old, self.name(), new, to.name()),
            None => Err(Errno::EXDEV),
        })
    }

    /// Copies it to `to`, which is missing or empty, whole or not at all. The copy may take `percent` of the free space.
    pub(super) fn copy(&self, to: &Self, percent: u64) -> io::Result<()> {
        // No time limit fits every size.
        let run = |command: &mut Command, name| command::printed(&command.output()?, name);
        let from = self.beside(self.name());
        let usage = run(
            Command::new("du")
                .args(["--summarize", "--block-size=1"])
                .arg(&from),
            "du",
        )?;
        let bytes: u64 = usage
            .split('\t')
            .next()
            .unwrap_or_default()
            .parse()
            .map_err(io::Error::other)?;
        let space = fstatvfs(&to.parent)?;
        if bytes
            > space
                .blocks_available()
                .saturating_mul(space.fragment_size())
                / 100
                * percent
        {
            return Err(io::Error::other(format!(
                "its {bytes} bytes are more than {percent} % of the free space at {}",
                to.path.display()
            )));
        }
        fs::create_dir(to.partial())?;
        // `--archive` alone ignores a failure to copy extended attributes.
        let options = [
            "--archive",
            "--preserve=xattr",
            "--reflink=auto",
            "--no-target-directory",
        ];
        let copied = run(
            Command::new("cp").args(options).arg(from).arg(to.partial()),
            "cp",
        )
        .and_then(|_| Ok(nix::unistd::syncfs(&to.parent)?))
        .and_then(|()| fs::rename(to.partial(), to.beside(to.name())));
        fs::remove_dir_all(to.partial()).unless_gone()?;
        copied.and_then(|()| to.parent.sync_all())
    }

    /// Deletes it. What an interruption leaves cannot be taken for the whole.
    pub(super) fn delete(&self) -> io::Result<()> {
        fs::rename(self.beside(self.name()), self.partial()).unless_gone()?;
        fs::remove_dir_all(self.partial()).unless_gone().map(drop)
    }
}
