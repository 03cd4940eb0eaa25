// SPDX-License-Identifier: GPL-2.0
//! Tells whether anybody has used a stale copy on a file system in memory.
//!
//! A store to a mapping need not change its mtime or ctime, but `mmap` sets its atime unless that is later than the ctime
//! (`relatime_need_update()`, fs/inode.c). So the source makes those two equal once the processes have left. Any later access or
//! change parts them.

use crate::held::HeldFile;
use crate::stamp::IN_MEMORY;
use crate::undo_log::files::Stamp;
use nix::sys::statfs::statfs;
use nix::sys::statvfs::FsFlags;
use pmig_host::paths::path_of;
use pmig_image::filesync::StaleCopy;
use pmig_sys::gone::UnlessGone;
use rustix::fs::Timespec;
use rustix::fs::Timestamps;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;

/// Returns the flags of the mount of `path`, if its files need a seal.
fn mount_in_memory(path: &[u8]) -> io::Result<Option<FsFlags>> {
    let mount = statfs(path)?;
    Ok(IN_MEMORY
        .contains(&(mount.filesystem_type().0 as u32))
        .then(|| mount.flags()))
}

/// Seals the file of `copy`, if it is here, needs that, and has not changed.
pub fn apply(copy: &StaleCopy) -> io::Result<()> {
    let Some(held) = HeldFile::at(path_of(&copy.path)).unless_gone()? else {
        return Ok(());
    };
    let (status, link) = (held.status()?, held.path());
    if Stamp::from(&status).is_of(copy)
        && copy.ctime_ns == Some(StaleCopy::ctime_of(&status))
        && mount_in_memory(link.as_bytes())?.is_some()
    {
        let time = |tv_nsec| Timespec { tv_sec: 0, tv_nsec };
        let times = Timestamps {
            last_access: time(rustix::fs::UTIME_NOW),
            last_modification: time(rustix::fs::UTIME_OMIT),
        };
        rustix::fs::utimensat(rustix::fs::CWD, &link, &times, rustix::fs::AtFlags::empty())?;
    }
    Ok(())
}

/// Returns whether the file at `path` is known to have its seal, or `None` if it needs none.
pub(super) fn is_intact(path: &[u8]) -> Option<bool> {
    let check = || {
        let status = fs::symlink_metadata(path_of(path))?;
        let mount = status
            .is_file()
            .then(|| mount_in_memory(path))
            .transpose()?;
        let is_equal =
            (status.atime(), status.atime_nsec()) == (status.ctime(), status.ctime_nsec());
        io::Result::Ok(
            mount
                .flatten()
                .map(|flags| is_equal && !flags.contains(FsFlags::ST_NOATIME)),
        )
    };
    check().unwrap_or(Some(false))
}
