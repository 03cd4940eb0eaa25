// SPDX-License-Identifier: GPL-2.0
//! Finds a file again after a reboot of the home node.

use crate::automount;
use crate::credentials;
use crate::paths;
use crate::paths::path_of;
use nix::errno::Errno;
use nix::sys::statfs;
use pmig_sys::file;
use pmig_sys::gone::UnlessGone;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// The files that take the place of those that the reboot has destroyed.
pub(crate) type Renewed = BTreeMap<Trail, File>;

/// How a file is found again.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Trail {
    /// Below the root directory.
    path: Vec<u8>,
    inode: u64,
    /// Its file handle, which has the generation.
    handle: Option<(i32, Vec<u8>)>,
}

fn handle_of(file: &File) -> io::Result<Option<(i32, Vec<u8>)>> {
    match file::handle_of(&paths::link(file)?) {
        Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => Ok(None),
        handle => handle.map(Some),
    }
}

impl Trail {
    pub(crate) fn path(&self) -> &Path {
        Path::new(OsStr::from_bytes(&self.path))
    }

    /// Returns `None` for a file outside `root`, and for a deleted one that is not regular.
    pub(crate) fn of(root: &File, file: &File) -> io::Result<Option<Self>> {
        let (path, own) = (path_of(file)?, paths::stat(file)?);
        let Some(path) = path
            .strip_prefix(path_of(root)?)
            .ok()
            .filter(|_| own.links != 0 || own.mode & libc::S_IFMT == libc::S_IFREG)
        else {
            return Ok(None);
        };
        Ok(Some(Self {
            path: path.as_os_str().as_bytes().to_vec(),
            inode: own.inode,
            handle: handle_of(file)?,
        }))
    }

    /// Opens the file. Returns `None` if it is gone, and otherwise also whether it is the same inode or its copy.
    pub(crate) fn follow(
        &self,
        root: &File,
        renewed: &Renewed,
    ) -> io::Result<Option<(File, bool)>> {
        if let Some(file) = renewed.get(self) {
            return Ok(Some((file.try_clone()?, true)));
        }
        let gone = |error: io::Error| match error.raw_os_error() {
            Some(libc::ELOOP | libc::ENOTDIR | libc::EACCES | libc::ENAMETOOLONG) => {
                Errno::ENOENT.into()
            }
            _ => error,
        };
        // The user has had that very inode. A file server may trust only him.
        let of_user = paths::resolve(root, &self.path)
            .map_err(gone)
            .unless_gone()?;
        let is_reached = of_user.is_some();
        let found = match of_user {
            None => credentials::as_root(|| paths::resolve(root, &self.path))
                .map_err(gone)
                .unless_gone()?,
            found => found,
        };
        let Some(mut file) = found else {
            return Ok(None);
        };
        // It was mounted before the reboot, since autofs has no file handles.
        if self.handle.is_some() && automount::is_trigger(&file)? {
            file = automount::mount(&file)?;
        }
        let own = paths::stat(&file)?;
        // /run, /tmp and autofs are new at each boot.
        let is_renewed = || {
            let kind = statfs::fstatfs(&file)?.filesystem_type();
            let is_new = [statfs::TMPFS_MAGIC, statfs::AUTOFS_SUPER_MAGIC].contains(&kind);
            io::Result::Ok(is_new && is_reached && own.is_directory())
        };
        let is_same = own.inode == self.inode && handle_of(&file)? == self.handle;
        Ok((is_same || is_renewed()?).then_some((file, is_same)))
    }
}
