// SPDX-License-Identifier: GPL-2.0
//! Tells from its timestamps that a file has not changed since it was read, where they can prove that.

use nix::sys::statfs::fstatfs;
use pmig_sys::file;
use pmig_sys::file::Status;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::time::UNIX_EPOCH;

/// Timestamps are coarse, and a write sets them before it changes the data. Only tests, which wait for it, shorten this.
pub static MARGIN_MS: AtomicU64 = AtomicU64::new(if cfg!(test) { 20 } else { 2000 });
/// tmpfs, ramfs and hugetlbfs. Without writeback, a store to a mapping need not fault, and so sets no timestamp. The mapping may be
/// gone again by the freeze.
pub(crate) const IN_MEMORY: [u32; 3] = [0x0102_1994, 0x8584_58f6, 0x9584_58f6];
/// It may hide one of those.
const OVERLAYFS: u32 = 0x794c_7630;

/// The identity, size and timestamps of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stamp {
    inode: (u64, u64),
    pub(crate) size: u64,
    mtime: (i64, u32),
    ctime: (i64, u32),
}

impl From<&Status> for Stamp {
    fn from(status: &Status) -> Self {
        Self {
            inode: (status.device, status.inode),
            size: status.size,
            mtime: (status.mtime_seconds, status.mtime_nanoseconds),
            ctime: (status.ctime_seconds, status.ctime_nanoseconds),
        }
    }
}

impl Stamp {
    /// Returns the stamp of `file` if it will show every change that a read from now on misses.
    pub fn before_reading(file: &File) -> io::Result<Option<Self>> {
        let stamp = Self::from(&file::status_of(file.as_fd())?);
        let kind = fstatfs(file)?.filesystem_type().0 as u32;
        if IN_MEMORY.contains(&kind) || kind == OVERLAYFS || stamp.is_recent() {
            return Ok(None);
        }
        // Writeback write-protects the mapped pages, so that the next store to each sets the timestamps.
        match file::sync(file.as_fd()) {
            // A file system without `fsync` is read-only.
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => Ok(Some(stamp)),
            synced => synced.map(|()| Some(stamp)),
        }
    }

    /// Returns whether the last change may be incomplete, or the next may get the same timestamps.
    pub fn is_recent(&self) -> bool {
        let changed = Duration::new(self.ctime.0.max(0) as u64, self.ctime.1);
        let margin = Duration::from_millis(MARGIN_MS.load(Ordering::Relaxed));
        !UNIX_EPOCH.elapsed().is_ok_and(|now| changed + margin < now)
    }
}
