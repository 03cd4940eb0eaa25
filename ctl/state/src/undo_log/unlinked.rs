// SPDX-License-Identifier: GPL-2.0
//! A file that is unlinked but held open, so that it can be brought back.

use crate::undo_log::files::rename_new;
use nix::fcntl::readlinkat;
use nix::sys::statvfs::fstatvfs;
use nix::unistd::setfsuid;
use nix::unistd::Uid;
use pmig_host::symlinks::Parent;
use pmig_sys::procfs;
use pmig_sys::xattr;
use std::ffi::CString;
use std::fs;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::unix::fs::fchown;
use std::os::unix::fs::lchown;
use std::os::unix::fs::symlink;
use std::os::unix::fs::MetadataExt;
use std::os::unix::fs::OpenOptionsExt;

#[derive(Debug)]
pub(super) struct UnlinkedFile {
    pub(super) path: Vec<u8>,
    /// With `O_PATH`, which inotify does not report.
    handle: File,
}

impl UnlinkedFile {
    /// Leaves a file alone that [`Self::recreate`] could not bring back as it is.
    pub(super) fn unlink(path: &[u8]) -> io::Result<Option<Self>> {
        let parent = Parent::of(path)?;
        let handle = File::options()
            .read(true)
            .custom_flags(libc::O_PATH | libc::O_NOFOLLOW)
            .open(parent.reach(path))?;
        let (status, space) = (handle.metadata()?, fstatvfs(&handle)?);
        // An invalid ID only reads the current one.
        let fsuid = setfsuid(Uid::from_raw(u32::MAX)).as_raw();
        if status.nlink() > 1
            || ![0, status.uid()].contains(&fsuid)
            || status.len()
                > space
                    .blocks_available()
                    .saturating_mul(space.fragment_size())
                    / 2
        {
            return Ok(None);
        }
        fs::remove_file(parent.reach(path))?;
        Ok(Some(Self {
            path: path.to_vec(),
            handle,
        }))
    }

    /// Puts a copy at its path, since `linkat` refuses an inode without links. A stale socket file is not needed again.
    pub(super) fn recreate(&self) -> io::Result<()> {
        let (parent, status) = (Parent::of(&self.path)?, self.handle.metadata()?);
        let (uid, gid) = (Some(status.uid()), Some(status.gid()));
        if status.is_symlink() {
            symlink(readlinkat(&self.handle, "")?, parent.reach(&self.path))?;
            return lchown(parent.reach(&self.path), uid, gid);
        }
        if !status.is_file() {
            return Ok(());
        }
        let partial = [&self.path[..], b".part"].concat();
        let mut copy = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(parent.reach(&partial))?;
        let link = procfs::path::own_fd(self.handle.as_raw_fd());
        io::copy(&mut File::open(&link)?, &mut copy)?;
        fchown(&copy, uid, gid)?;
        let link = CString::new(link)?;
        for name in xattr::names(&link)?
            .split(|byte| *byte == 0)
            .filter(|name| !name.is_empty())
        {
            let name = CString::new(name)?;
            if let Some(value) = xattr::value(&link, &name)? {
                xattr::set(copy.as_fd(), &name, &value)?;
            }
        }
        copy.set_permissions(status.permissions())?;
        copy.set_modified(status.modified()?)?;
        copy.sync_all()?;
        rename_new(&partial, &self.path)
    }
}
