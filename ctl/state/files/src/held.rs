// SPDX-License-Identifier: GPL-2.0
//! Holds a file of a process, rather than the number or name that leads to it.
//!
//! A running process may close a file descriptor, unmap a range or replace a path at any time, and the same procfs link
//! then leads to another file. So a link is followed once, the file is compared with its record, and all else goes
//! through the handle. A file that is no longer there fails with [`ErrorKind::NotFound`].

use pmig_image::capture_mode::CaptureMode;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::file::OpenFile;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_image::tree::Uses;
use pmig_sys::credentials;
use pmig_sys::file;
use pmig_sys::file::Status;
use pmig_sys::gone::UnlessGone;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_sys::procfs::names;
use pmig_sys::procfs::path::THREAD_SELF;
use pmig_wire::file::open;
use std::collections::BTreeMap;
use std::ffi::CString;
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
pub struct HeldFile(File);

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
    credentials::or_as_root(|| File::options().read(true).custom_flags(flags).open(path))
}

impl HeldFile {
    /// Holds the file of `of` through its [`link`](super::capture::link).
    pub fn open(of: &OpenFile, link: &str) -> io::Result<Self> {
        let handle = open(&names::unescape_path(link), libc::O_PATH)?;
        verify(of, handle.as_fd())?;
        Ok(Self(handle))
    }

    /// Holds whichever regular file is at `path` now.
    pub fn at(path: &Path) -> io::Result<Self> {
        let handle = open(path, libc::O_PATH | libc::O_NOFOLLOW)?;
        let is_regular = file::status_of_cached(handle.as_fd())?.kind() == libc::S_IFREG;
        is_regular.then_some(Self(handle)).ok_or_else(replaced)
    }

    /// Returns its current status.
    pub fn status(&self) -> io::Result<Status> {
        file::status_of(self.0.as_fd())
    }

    /// Like [`Self::status`], but asks no file server.
    pub(crate) fn cached_status(&self) -> io::Result<Status> {
        file::status_of_cached(self.0.as_fd())
    }

    fn link(&self) -> String {
        procfs::path::fd(THREAD_SELF, self.0.as_raw_fd())
    }

    /// Returns a path that leads to it while it is held, for system calls that take no `O_PATH` descriptor.
    pub fn path(&self) -> CString {
        CString::new(self.link()).unwrap_or_default()
    }

    /// Opens it for reading. [`Self::reopen`] takes its owner or root.
    pub fn read(&self) -> io::Result<File> {
        open(Path::new(&self.link()), libc::O_NONBLOCK)
    }

    /// Opens it for reading, without updating its atime.
    pub fn reopen(&self) -> io::Result<File> {
        open(Path::new(&self.link()), libc::O_NOATIME | libc::O_NONBLOCK)
    }
}

/// Takes a file that is gone for closed if the processes run, and for an error if they are frozen.
pub fn unless_closed<T>(found: io::Result<T>, mode: CaptureMode) -> io::Result<Option<T>> {
    match mode {
        // NFS says so of a file that has been closed and removed.
        CaptureMode::Running
            if found
                .as_ref()
                .is_err_and(|error| error.kind() == ErrorKind::StaleNetworkFileHandle) =>
        {
            Ok(None)
        }
        CaptureMode::Running => found.unless_gone(),
        CaptureMode::Frozen => found.map(Some),
    }
}

/// Duplicates the open file `of`, which a thread had as a file descriptor; `name` is both.
pub fn duplicate(of: &OpenFile, name: (u32, u32), mode: CaptureMode) -> io::Result<OwnedFd> {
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
pub fn fdinfo(copy: BorrowedFd<'_>) -> io::Result<String> {
    procfs::read_to_string(procfs::path::fdinfo(THREAD_SELF, copy.as_raw_fd()))
}

/// Maps the file IDs of executables and of working and root directories to their procfs links, as (TID, link name).
pub fn places(tree: &Tree) -> BTreeMap<u32, (u32, &'static str)> {
    let mut places = BTreeMap::new();
    for image in &tree.processes {
        let executable = image.process.executable.get();
        places
            .entry(executable)
            .or_insert((image.host_tid(), "exe"));
        for own in image.directories() {
            for (id, name) in [(own.working, "cwd"), (own.root, "root")] {
                places.entry(id).or_insert((own.host_tid, name));
            }
        }
    }
    places
}

/// Holds a file of running or frozen processes.
pub fn hold(
    tree: &Tree,
    uses: &Uses<'_>,
    places: &BTreeMap<u32, (u32, &'static str)>,
    of: &OpenFile,
) -> std::io::Result<HeldFile> {
    HeldFile::open(
        of,
        &link(tree, uses, places, of).ok_or(ErrorKind::NotFound)?,
    )
}

/// Returns the procfs link to the file. It is for [`HeldFile::open`] to follow. For a file
/// that is not open, returns its path, escaped by [`pmig_sys::procfs::names::escape`].
pub fn link(
    tree: &Tree,
    uses: &Uses<'_>,
    places: &BTreeMap<u32, (u32, &'static str)>,
    of: &OpenFile,
) -> Option<String> {
    let host_tid = |place: usize| tree.processes.get(place).map_or(0, Image::host_tid);
    if let Some(holder) = uses.descriptors(of.id()).first() {
        let (tid, fd) = holder.name();
        return Some(procfs::path::fd(tid, fd));
    }
    if let Some((place, one)) = uses.vmas(of.id()).first() {
        let (tid, start, end) = (host_tid(*place), one.start.get(), one.end.get());
        return Some(procfs::path::map_files(tid, start..end));
    }
    if of.has(open::FOLLOWS) {
        let handle = tree.copied.handles.link(of.id());
        return handle.or_else(|| Some(names::escape(&of.path)));
    }
    let (pid, name) = places.get(&of.id())?;
    Some(procfs::path::of(pid, name))
}

/// Opens a file of a process for reading, through a procfs link.
pub fn open_again(of: &OpenFile, link: &str) -> Result<File, CaptureError> {
    HeldFile::open(of, link)
        .and_then(|held| held.reopen())
        .map_err(io(format!("open {} through {link}", of.display())))
}
