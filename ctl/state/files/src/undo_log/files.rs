// SPDX-License-Identifier: GPL-2.0
//! The staged files of an undo log, and how they are renamed into place or removed.

use nix::errno::Errno;
use nix::fcntl::renameat2;
use nix::fcntl::RenameFlags;
use nix::fcntl::AT_FDCWD;
use pmig_host::error::VesselError;
use pmig_host::paths::path_of;
use pmig_host::symlinks::Parent;
use pmig_image::filesync::StaleCopy;
use pmig_sys::file;
use pmig_sys::file::Status;
use pmig_sys::gone::UnlessGone;
use pmig_sys::metadata;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::ffi::CString;
use std::fs;
use std::fs::DirBuilder;
use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::fs::OpenOptionsExt;

/// The identity and version of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    device: u64,
    inode: u64,
    size: u64,
    mtime: (i64, u32),
}

impl From<&Status> for Stamp {
    fn from(status: &Status) -> Self {
        Self {
            device: status.device,
            inode: status.inode,
            size: status.size,
            mtime: (status.mtime_seconds, status.mtime_nanoseconds),
        }
    }
}

impl Stamp {
    /// Returns all but the device, whose number may change at reboot.
    pub(super) fn version(&self) -> (u64, u64, (i64, u32)) {
        (self.inode, self.size, self.mtime)
    }

    pub(super) fn has_version_of(&self, other: Option<Self>) -> bool {
        other.is_some_and(|other| other.version() == self.version())
    }

    pub(super) fn is_same_file(&self, other: &Self) -> bool {
        (self.device, self.inode) == (other.device, other.inode)
    }

    /// Returns whether this is the stale copy `one`.
    pub fn is_of(&self, one: &StaleCopy) -> bool {
        self.version() == (one.inode, one.size, one.mtime)
    }

    pub(crate) fn has_size_and_mtime_of(&self, copy: &StaleCopy) -> bool {
        (self.size, self.mtime) == (copy.size, copy.mtime)
    }

    /// Returns the stamp of the file at `path`, or `None` if there is none.
    pub fn of_path(path: &[u8]) -> io::Result<Option<Self>> {
        let path = CString::new(path)?;
        match file::status_of_path(&path, false) {
            Ok(status) => Ok(Some(Self::from(&status))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// A staged file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Its current path.
    pub temporary: Vec<u8>,
    /// Its final path.
    pub path: Vec<u8>,
    /// The file at the final path when staging began.
    pub before: Option<Stamp>,
    /// Its own stamp, once it exists. It equals `before` if it was placed during the restore.
    #[serde(default)]
    pub made: Option<Stamp>,
}

impl Entry {
    /// Returns whether it gets its final name only at the thaw.
    pub(super) fn is_staged(&self) -> bool {
        self.temporary != self.path && (self.made.is_none() || self.made != self.before)
    }

    /// Returns whether `found`, in its directory, has its inode number. Logs up to release 0.5.0 may lack that.
    pub(super) fn may_be(&self, found: &Stamp) -> bool {
        self.made.is_none_or(|made| made.inode == found.inode)
    }

    /// Returns the name that the replaced file has until the log is settled.
    pub(super) fn backup(&self) -> Vec<u8> {
        [&self.temporary[..], b".old"].concat()
    }

    /// Removes the file, unless another has replaced it.
    pub(super) fn remove(&self) {
        let is_it = |made: &Stamp| {
            let now = Stamp::of_path(&self.temporary).ok().flatten();
            now.is_some_and(|now| now.is_same_file(made) || self.is_staged() && self.may_be(&now))
        };
        if self.made.as_ref().is_none_or(is_it) {
            remove(&self.temporary);
        }
    }
}

/// Removes a staged file or a stale copy.
pub(crate) fn remove(path: &[u8]) {
    if let Err(error) = unlink(path) {
        tracing::warn!(%error, path = %path_of(path).display(), "a file could not be removed");
    }
}

/// Removes a file, unless it is gone.
pub(super) fn unlink(path: &[u8]) -> io::Result<()> {
    match Parent::of(path).and_then(|parent| fs::remove_file(parent.reach(path))) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

pub(super) fn rename(old: &[u8], new: &[u8]) -> io::Result<()> {
    let (from, to) = (Parent::of(old)?, Parent::of(new)?);
    fs::rename(from.reach(old), to.reach(new))
}

/// Renames a file, unless the new name exists.
pub(super) fn rename_new(old: &[u8], new: &[u8]) -> io::Result<()> {
    let parents = (Parent::of(old)?, Parent::of(new)?);
    let (from, to) = (parents.0.reach(old), parents.1.reach(new));
    match renameat2(
        AT_FDCWD,
        &from,
        AT_FDCWD,
        &to,
        RenameFlags::RENAME_NOREPLACE,
    ) {
        // The file system does not support the flag.
        Err(Errno::EINVAL) if Stamp::of_path(new)?.is_none() => fs::rename(from, to),
        Err(Errno::EINVAL) => Err(Errno::EEXIST.into()),
        result => Ok(result?),
    }
}

/// Removes a created directory, unless another process has put files into it.
pub(crate) fn remove_directory(path: &[u8]) {
    let _ = Parent::of(path).and_then(|parent| fs::remove_dir(parent.reach(path)));
}

/// Mode, UID and GID.
pub(crate) type Access = (u32, u32, u32);

/// What the commit does to directories that the processes have left here, or that were created for them.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct DirectoryChanges {
    pub(crate) removed: BTreeSet<Vec<u8>>,
    pub(crate) updated: Vec<(Vec<u8>, Access)>,
    /// How they were before, parents first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) previous: Vec<(Vec<u8>, Access)>,
}

impl DirectoryChanges {
    pub(crate) fn is_empty(&self) -> bool {
        self.removed.is_empty() && self.updated.is_empty()
    }

    /// Records what [`Self::revert`] needs.
    pub(crate) fn remember(&mut self) -> io::Result<()> {
        let updated = self.updated.iter().map(|(path, _)| path);
        for path in self.removed.iter().chain(updated) {
            self.previous
                .extend(access_of(path)?.map(|access| (path.clone(), access)));
        }
        Ok(())
    }

    /// Undoes those that have been applied.
    pub(super) fn revert(&self) -> Result<(), VesselError> {
        let updated: BTreeMap<_, _> = self
            .updated
            .iter()
            .map(|(path, (mode, uid, gid))| (path, (mode & 0o7777, *uid, *gid)))
            .collect();
        for (path, access) in &self.previous {
            let revert = || match access_of(path)? {
                None if self.removed.contains(path) => {
                    DirBuilder::new()
                        .mode(0o700)
                        .create(Parent::of(path)?.reach(path))?;
                    update(path, *access)
                }
                Some(now) if updated.get(path) == Some(&now) => update(path, *access),
                _ => Ok(()),
            };
            revert().map_err(VesselError::agent(format!(
                "put back {}",
                path_of(path).display()
            )))?;
        }
        Ok(())
    }

    /// Applies them. A directory that is not empty stays.
    pub(crate) fn apply(&self) -> Result<(), VesselError> {
        for path in self.removed.iter().rev() {
            remove_directory(path);
        }
        for (path, access) in &self.updated {
            let what = format!("set the owner and mode of {}", path_of(path).display());
            update(path, *access).map_err(VesselError::agent(what))?;
        }
        Ok(())
    }
}

fn access_of(path: &[u8]) -> io::Result<Option<Access>> {
    let status = file::status_of_path(&CString::new(path)?, false).unless_gone()?;
    Ok(status.map(|status| (status.mode & 0o7777, status.uid, status.gid)))
}

fn update(path: &[u8], (mode, uid, gid): Access) -> io::Result<()> {
    let parent = Parent::of(path)?;
    let directory = OpenOptions::new()
        .read(true)
        .custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW)
        .open(parent.reach(path))?;
    metadata::set_access(directory, uid, gid, mode)
}
