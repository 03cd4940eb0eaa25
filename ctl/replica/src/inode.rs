// SPDX-License-Identifier: GPL-2.0
//! Opens inodes beneath a directory, never through a symlink or a mount point.

use crate::wire::Kind;
use rustix::fs;
use rustix::fs::FileType;
use rustix::fs::Mode;
use rustix::fs::OFlags;
use rustix::fs::ResolveFlags;
use rustix::fs::Stat;
use rustix::io::Errno;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

const LOOKUP_ATTEMPTS: usize = 8;

pub(crate) fn as_path(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}

/// Joins relative paths, of which the empty one is the root.
pub(crate) fn join(directory: &[u8], name: &[u8]) -> Vec<u8> {
    if directory.is_empty() || name.is_empty() {
        return [directory, name].concat();
    }
    [directory, b"/", name].concat()
}

/// Splits off the last component.
pub(crate) fn split(path: &[u8]) -> (&[u8], &[u8]) {
    match path.iter().rposition(|&byte| byte == b'/') {
        Some(slash) => (&path[..slash], &path[slash + 1..]),
        None => (b"", path),
    }
}

pub(crate) fn is_name(name: &[u8]) -> bool {
    !matches!(name, b"" | b"." | b"..") && !name.contains(&b'/') && !name.contains(&0)
}

fn resolve(directory: impl AsFd, path: &[u8], flags: OFlags) -> io::Result<OwnedFd> {
    Ok(fs::openat2(
        directory,
        if path.is_empty() { b"." } else { path },
        flags | OFlags::NOFOLLOW | OFlags::CLOEXEC,
        Mode::empty(),
        ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV,
    )?)
}

/// An inode, and its status when it was looked up.
#[derive(Debug)]
pub(crate) struct Inode {
    /// Has `O_PATH` until [`Self::open`].
    pub(crate) file: File,
    pub(crate) status: Stat,
    pub(crate) is_open: bool,
}

impl Inode {
    pub(crate) fn new(file: OwnedFd) -> io::Result<Self> {
        Ok(Self {
            status: fs::fstat(&file)?,
            file: file.into(),
            is_open: false,
        })
    }

    /// Looks up a relative path of any length.
    pub(crate) fn lookup(&self, mut path: &[u8]) -> io::Result<Self> {
        let mut ancestor: Option<File> = None;
        loop {
            let directory = ancestor.as_ref().unwrap_or(&self.file);
            let Some(longest) = path.get(..libc::PATH_MAX as usize) else {
                return Self::new(resolve(directory, path, OFlags::PATH)?);
            };
            let (head, _) = split(longest);
            if head.is_empty() {
                return Err(Errno::NAMETOOLONG.into());
            }
            ancestor = Some(resolve(directory, head, OFlags::PATH | OFlags::DIRECTORY)?.into());
            path = &path[head.len() + 1..];
        }
    }

    /// Like [`Self::lookup`], for a path that may have been removed or replaced.
    pub(crate) fn find(&self, path: &[u8]) -> io::Result<Option<Self>> {
        // A concurrent rename out of this directory gives `EXDEV` too, but only a mount point does so every time.
        let is_crossing = |result: &io::Result<Self>| matches!(result, Err(error) if error.kind() == io::ErrorKind::CrossesDevices);
        let mut attempts = (0..LOOKUP_ATTEMPTS).map(|_| self.lookup(path));
        attempts
            .find(|result| !is_crossing(result))
            .unwrap_or_else(|| Err(Errno::XDEV.into()))
            .map(Some)
            .or_else(|error| match error.raw_os_error() {
                Some(libc::ENOENT | libc::ENOTDIR | libc::ELOOP) => Ok(None),
                _ => Err(error),
            })
    }

    /// Opens a regular file for `access`, or a directory for reading. Opening any other kind would have side effects.
    pub(crate) fn open(mut self, access: OFlags) -> io::Result<Self> {
        let access = match self.file_type() {
            FileType::RegularFile => access,
            FileType::Directory => OFlags::RDONLY,
            _ => return Ok(self),
        };
        self.file = self.reopen(access)?.into();
        self.is_open = true;
        Ok(self)
    }

    pub(crate) fn reopen(&self, access: OFlags) -> io::Result<OwnedFd> {
        let open = |flags| fs::open(self.magic_link(), flags | OFlags::CLOEXEC, Mode::empty());
        match open(access | OFlags::NOATIME) {
            Err(Errno::PERM) => Ok(open(access)?),
            file => Ok(file?),
        }
    }

    /// Returns a path that leads to this inode and no further, even if it is a symlink.
    pub(crate) fn magic_link(&self) -> String {
        pmig_sys::procfs::path::own_fd(self.file.as_raw_fd())
    }

    pub(crate) fn file_type(&self) -> FileType {
        FileType::from_raw_mode(self.status.st_mode)
    }

    pub(crate) fn size(&self) -> u64 {
        self.status.st_size as u64
    }

    pub(crate) fn kind(&self) -> io::Result<Kind> {
        let (major, minor) = (
            fs::major(self.status.st_rdev),
            fs::minor(self.status.st_rdev),
        );
        Ok(match self.file_type() {
            FileType::Directory => Kind::Directory,
            FileType::RegularFile => Kind::File,
            FileType::Symlink => {
                Kind::Symlink(fs::readlinkat(&self.file, "", Vec::new())?.into_bytes())
            }
            FileType::Fifo => Kind::Fifo,
            FileType::Socket => Kind::Socket,
            FileType::CharacterDevice => Kind::CharacterDevice(major, minor),
            FileType::BlockDevice => Kind::BlockDevice(major, minor),
            FileType::Unknown => return Err(io::Error::other("its file type is unknown")),
        })
    }

    /// Lists a directory in the order of inode numbers, which is about that on disk.
    pub(crate) fn names(&self) -> io::Result<Vec<Vec<u8>>> {
        let mut entries = Vec::new();
        for entry in fs::Dir::new(self.reopen(OFlags::DIRECTORY)?)? {
            let entry = entry?;
            entries.push((entry.ino(), entry.file_name().to_bytes().to_vec()));
        }
        entries.sort_unstable();
        Ok(entries
            .into_iter()
            .map(|(_, name)| name)
            .filter(|name| is_name(name))
            .collect())
    }
}
