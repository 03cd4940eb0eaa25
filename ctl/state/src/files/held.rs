// SPDX-License-Identifier: GPL-2.0
//! Holds a file of a process, rather than the number or name that leads to it.
//!
//! A running process may close a file descriptor, unmap a range or replace a path at any time, and the same procfs link
//! then leads to another file. So a link is followed once, the file is compared with its record, and all else goes
//! through the handle. A file that is no longer there fails with [`ErrorKind::NotFound`].

use crate::error::io;
use crate::error::CaptureError;
use crate::image::capture_mode::CaptureMode;
use crate::image::file::OpenFile;
use crate::image::process::Image;
use crate::image::tree::Tree;
use crate::image::tree::Uses;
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
    credentials::or_as_root(|| File::options().read(true).custom_flags(flags).open(path))
}

impl HeldFile {
    /// Holds the file of `of` through its [`link`](super::capture::link).
    pub(crate) fn open(of: &OpenFile, link: &str) -> io::Result<Self> {
        let handle = open(&names::unescape_path(link), libc::O_PATH)?;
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

    /// Like [`Self::status`], but asks no file server.
    pub(crate) fn cached_status(&self) -> io::Result<Status> {
        file::status_of_cached(self.0.as_fd())
    }

    fn link(&self) -> String {
        procfs::path::fd(THREAD_SELF, self.0.as_raw_fd())
    }

    /// Returns a path that leads to it while it is held, for system calls that take no `O_PATH` descriptor.
    pub(crate) fn path(&self) -> CString {
        CString::new(self.link()).unwrap_or_default()
    }

    /// Opens it for reading. [`Self::reopen`] takes its owner or root.
    pub(crate) fn read(&self) -> io::Result<File> {
        open(Path::new(&self.link()), libc::O_NONBLOCK)
    }

    /// Opens it for reading, without updating its atime.
    pub(crate) fn reopen(&self) -> io::Result<File> {
        open(Path::new(&self.link()), libc::O_NOATIME | libc::O_NONBLOCK)
    }
}

/// Takes a file that is gone for closed if the processes run, and for an error if they are frozen.
pub(crate) fn unless_closed<T>(found: io::Result<T>, mode: CaptureMode) -> io::Result<Option<T>> {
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

/// Maps the file IDs of executables and of working and root directories to their procfs links, as (TID, link name).
pub(crate) fn places(tree: &Tree) -> BTreeMap<u32, (u32, &'static str)> {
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
pub(crate) fn hold(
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
pub(crate) fn link(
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
pub(crate) fn open_again(of: &OpenFile, link: &str) -> Result<File, CaptureError> {
    HeldFile::open(of, link)
        .and_then(|held| held.reopen())
        .map_err(io(format!("open {} through {link}", of.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::files::manifest;
    use crate::image::tree::Tree;
    use crate::resources::files::ownership;
    use crate::resources::ghost_files;
    use crate::restorer::testing;
    use nix::fcntl::fcntl;
    use nix::fcntl::FcntlArg;
    use pmig_proto::CopyMode;
    use pmig_sys::xattr;
    use pmig_wire::file::FileKind;
    use std::fs;
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;
    use std::os::unix::net::UnixDatagram;
    use std::sync::atomic::AtomicBool;
    use std::sync::atomic::Ordering;
    use std::thread;

    /// Above what other tests use, and below the usual limit.
    const NUMBER: u32 = 1017;

    fn create(path: &Path, text: &str, mode: u32) -> File {
        fs::write(path, text).expect("written");
        fs::set_permissions(path, Permissions::from_mode(mode)).expect("set");
        let file = File::open(path).expect("open");
        xattr::set(file.as_fd(), c"user.note", text.as_bytes()).expect("set");
        file
    }

    /// Surveys the file, and returns whether its attributes, its data and a duplicate were each reached.
    fn survey(mut tree: Tree) -> [bool; 3] {
        let (own, mode) = (std::process::id(), CaptureMode::Running);
        ownership::describe(&mut tree).expect("described");
        let modes: Vec<u32> = tree.access.iter().map(|one| one.mode.get()).collect();
        assert_eq!(modes, [0o640]);
        manifest::describe(&mut tree, CopyMode::Update, mode).expect("described");
        let bytes: Vec<u64> = tree.contents.iter().map(|one| one.bytes.get()).collect();
        assert!(matches!(bytes[..], [1..=0xffff]), "{bytes:?}");
        ghost_files::xattr::describe(&mut tree, mode).expect("described");
        for one in &tree.attributes {
            let value = one.value.as_deref().map(String::from_utf8_lossy);
            assert_eq!(
                (&*String::from_utf8_lossy(&one.name), value.as_deref()),
                ("user.note", Some("page"))
            );
        }
        let of = &tree.files[0];
        let file = open_again(of, &procfs::path::fd(own, NUMBER)).ok();
        let data = file.map(|file| io::read_to_string(file).expect("read"));
        assert!(data.as_deref().is_none_or(|data| data == "page"));
        let copy = duplicate(of, (own, NUMBER), mode)
            .unless_gone()
            .expect("an answer");
        let inode = copy.map(|copy| file::status_of(copy.as_fd()).expect("a status").inode);
        assert!(inode.is_none_or(|inode| of.file.inode == inode));
        [!tree.attributes.is_empty(), data.is_some(), inode.is_some()]
    }

    #[test]
    fn a_survey_sees_only_the_recorded_file_while_its_number_is_reused() {
        let directory = testing::directory();
        let path = directory.path().join("page");
        let files: [OwnedFd; 4] = [
            create(&path, "page", 0o640).into(),
            UnixDatagram::unbound().expect("a socket").into(),
            file::pipe().expect("a pipe").0,
            create(&directory.path().join("other"), "", 0o600).into(),
        ];
        let mut tree = testing::image(std::process::id());
        let user = tree.threads[0].credentials.as_mut().expect("credentials");
        user.credentials.fsuid.set(1000);
        let id = testing::add_file(
            &mut tree,
            FileKind::Regular,
            &path,
            pmig_wire::file::open::READ,
        );
        testing::add_descriptor(&mut tree, NUMBER, id, 0);
        let is_done = AtomicBool::new(false);
        thread::scope(|scope| {
            let surveys = scope.spawn(|| {
                // Until each step has both missed and reached the file often.
                let mut counts = [[0; 2]; 3];
                while counts.iter().flatten().any(|count| *count < 200)
                    && !is_done.load(Ordering::Relaxed)
                {
                    for (count, is_reached) in counts.iter_mut().zip(survey(tree.clone())) {
                        count[usize::from(is_reached)] += 1;
                    }
                }
            });
            for file in files.iter().cycle().take_while(|_| !surveys.is_finished()) {
                let number = fcntl(file, FcntlArg::F_DUPFD_CLOEXEC(NUMBER as i32));
                is_done.store(number != Ok(NUMBER as i32), Ordering::Relaxed);
                assert_eq!(number, Ok(NUMBER as i32));
                (0..200).for_each(|_| std::hint::spin_loop());
                nix::unistd::close(NUMBER as i32).expect("closed");
            }
        });
    }
}
