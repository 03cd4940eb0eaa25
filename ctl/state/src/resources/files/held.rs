// SPDX-License-Identifier: GPL-2.0
//! Holds a file of a process, rather than the number or name that leads to it.
//!
//! A running process may close a file descriptor, unmap a range or replace a path at any time, and the same procfs link
//! then leads to another file. So a link is followed once, the file is compared with its record, and all else goes
//! through the handle. A file that is no longer there fails with [`ErrorKind::NotFound`].

use crate::image::capture_mode::CaptureMode;
use crate::image::file::OpenFile;
use pmig_sys::file;
use pmig_sys::file::Status;
use pmig_sys::gone::UnlessGone;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_sys::procfs::names;
use pmig_sys::procfs::path::THREAD_SELF;
use std::ffi::CString;
use std::fs;
use std::fs::File;
use std::io;
use std::io::ErrorKind;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// An `O_PATH` handle. Opening it has no effect on a FIFO, a device or a lease.
#[derive(Debug)]
pub(crate) struct HeldFile(File);

fn replaced() -> io::Error {
    io::Error::new(
        ErrorKind::NotFound,
        "it has been closed or replaced by another file",
    )
}

/// Fails unless `file` is the inode that `of` records.
fn verify(of: &OpenFile, file: BorrowedFd<'_>) -> io::Result<()> {
    // An identity does not change, so no file server is asked.
    let now = file::status_of_cached(file)?;
    // The number of a deleted inode may be reused, and opening a FIFO or a device has side effects.
    let may_open = [libc::S_IFREG, of.file.mode.get() & libc::S_IFMT].contains(&now.kind());
    let is_same = (now.device, now.inode) == (of.file.device.get(), of.file.inode.get());
    (is_same && may_open).then_some(()).ok_or_else(replaced)
}

fn open(path: &Path, flags: i32) -> io::Result<File> {
    File::options().read(true).custom_flags(flags).open(path)
}

impl HeldFile {
    /// Holds the file of `of` through its [`link`](super::capture::link).
    pub(crate) fn open(of: &OpenFile, link: &str) -> io::Result<Self> {
        let link = names::unescape_path(link);
        let is_gone = || matches!(fs::symlink_metadata(&link).unless_gone(), Ok(None));
        let handle = match open(&link, libc::O_PATH) {
            // The task was reaped during the lookup (`proc_pid_get_link()`, fs/proc/base.c).
            Err(error) if error.kind() == ErrorKind::PermissionDenied && is_gone() => {
                return Err(replaced())
            }
            handle => handle?,
        };
        verify(of, handle.as_fd())?;
        Ok(Self(handle))
    }

    /// Holds whichever regular file is at `path` now.
    pub(crate) fn at(path: &Path) -> io::Result<Self> {
        let handle = open(path, libc::O_PATH | libc::O_NOFOLLOW)?;
        let is_regular = file::status_of_cached(handle.as_fd())?.kind() == libc::S_IFREG;
        is_regular.then_some(Self(handle)).ok_or_else(replaced)
    }

    /// Returns its current status.
    pub(crate) fn status(&self) -> io::Result<Status> {
        file::status_of(self.0.as_fd())
    }

    fn link(&self) -> String {
        procfs::path::fd(THREAD_SELF, self.0.as_raw_fd())
    }

    /// Returns a path that leads to it while it is held, for system calls that take no `O_PATH` descriptor.
    pub(crate) fn path(&self) -> CString {
        CString::new(self.link()).unwrap_or_default()
    }

    /// Opens it for reading, without updating its atime.
    pub(crate) fn reopen(&self) -> io::Result<File> {
        open(Path::new(&self.link()), libc::O_NOATIME | libc::O_NONBLOCK)
    }
}

/// Takes a file that is gone for closed if the processes run, and for an error if they are frozen.
pub(crate) fn unless_closed<T>(found: io::Result<T>, mode: CaptureMode) -> io::Result<Option<T>> {
    match mode {
        CaptureMode::Running => found.unless_gone(),
        CaptureMode::Frozen => found.map(Some),
    }
}

/// Duplicates the open file `of`, which a thread had as a file descriptor; `name` is both.
pub(crate) fn duplicate(of: &OpenFile, name: (u32, u32), mode: CaptureMode) -> io::Result<OwnedFd> {
    let copy = match process::copy_descriptor(name) {
        Err(error) if error.raw_os_error() == Some(libc::EBADF) => return Err(replaced()),
        copy => copy?,
    };
    if mode == CaptureMode::Running {
        verify(of, copy.as_fd())?;
    }
    Ok(copy)
}

/// Reads the fdinfo of a duplicate.
pub(crate) fn fdinfo(copy: BorrowedFd<'_>) -> io::Result<String> {
    procfs::read_to_string(procfs::path::fdinfo(THREAD_SELF, copy.as_raw_fd()))
}
