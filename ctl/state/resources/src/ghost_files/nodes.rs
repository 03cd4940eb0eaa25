// SPDX-License-Identifier: GPL-2.0
//! Steps that the restore helper takes to create and reopen any ghost file or FIFO.

use crate::engine::fdstore::FileRestorer;
use libc::MFD_EXEC;
use libc::MFD_NOEXEC_SEAL;
use pmig_core::admission::MEMFD;
use pmig_core::vma::MAP_HUGE_SHIFT;
use pmig_host::error::VesselError;
use pmig_image::file::OpenFile;
use pmig_image::hugetlb::HugetlbImage;
use pmig_sys::procfs;
use pmig_vessels::opener;
use pmig_vessels::opener::access;
use pmig_vessels::opener::status_flags;
use pmig_vessels::opener::Opener;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::Call;
use pmig_vessels::syscall_list::List;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;

/// Number of alternative names to try if a deleted file's name is taken.
pub(crate) const NAMES: u32 = 16;
/// Maximum length of the original name within an alternative one.
const NAME_PART: usize = 200;

/// Returns `flag` with the encoded huge page size of `file`, or 0 without one. All system calls use the same encoding
/// (include/uapi/asm-generic/hugetlb_encode.h).
pub(crate) fn huge_flags(file: Option<&HugetlbImage>, flag: u32) -> u32 {
    let size = |file: &HugetlbImage| u32::from(file.file.page_shift) << MAP_HUGE_SHIFT;
    file.map_or(0, |file| flag | size(file))
}

/// Returns the procfs link of the restore helper's fd `number`.
pub fn proc_fd_link(number: u32) -> String {
    procfs::path::own_fd(number)
}

pub(crate) fn close(restorer: &FileRestorer<'_>, number: u32) -> Result<(), VesselError> {
    let mut list = List::new();
    list.call("close a file", libc::SYS_close, args![number]);
    restorer.restore_helper.run(&list)?;
    Ok(())
}

/// Reopens the restore helper's fd `number` as the open file `of`, and adds it to the fdstore.
pub(crate) fn again(
    restorer: &FileRestorer<'_>,
    of: &OpenFile,
    number: u32,
) -> Result<(), VesselError> {
    let mut list = List::new();
    let path = list.path(proc_fd_link(number).as_bytes());
    // The procfs link must be followed.
    let flags = opener::open_flags(of) & !libc::O_NOFOLLOW;
    let how = access(of) | flags | libc::O_NONBLOCK | libc::O_CLOEXEC;
    let arguments = args![libc::AT_FDCWD, path, how, 0];
    let what = format!("reopen {}", of.display());
    let opener = match of.kind() {
        FileKind::Memfd => Opener::Root,
        _ => restorer.remote_user_of(of.id())?,
    };
    opener.begin(&mut list);
    let opened = list.call(what, libc::SYS_openat, arguments);
    opener.end(&mut list);
    let call = restorer.lift(&mut list, opened);
    settle(&mut list, of, call);
    let answers = restorer.restore_helper.run(&list)?;
    restorer.keep(of.id(), answers.of(call) as u32);
    Ok(())
}

/// Appends the calls that set the status flags and position of a newly opened file.
pub(crate) fn settle(list: &mut List, of: &OpenFile, call: Call) {
    if of.has(open::PATH) {
        return;
    }
    let arguments = args![call, libc::F_SETFL, status_flags(of)];
    let what = format!("set flags of {}", of.display());
    list.call(what, libc::SYS_fcntl, arguments);
    let position = of.file.position.get();
    if of.kind() != FileKind::Fifo && position != 0 {
        let what = format!("seek in {}", of.display());
        let arguments = args![call, position, libc::SEEK_SET];
        match of.kind() {
            // The cookie of another file system may be invalid here, and a removed directory has no entries at any position.
            FileKind::Directory => list.attempt(what, libc::SYS_lseek, arguments),
            _ => list.expect(what, libc::SYS_lseek, arguments, position),
        };
    }
}

pub(crate) fn unsupported(of: &OpenFile) -> VesselError {
    VesselError::Unsupported {
        object: of.display(),
    }
}

/// Opens the parent directory of a deleted file.
pub(crate) fn directory(
    restorer: &FileRestorer<'_>,
    of: &OpenFile,
    path: &[u8],
) -> Result<u32, VesselError> {
    let mut list = List::new();
    let what = format!("open {}", String::from_utf8_lossy(path));
    let how = libc::O_PATH | libc::O_DIRECTORY | libc::O_CLOEXEC;
    let (number, arguments) = Opener::Root.open(&mut list, path, how);
    let namer = restorer.creator_of(of.id())?;
    namer.begin(&mut list);
    let opened = list.attempt(what.clone(), number, &arguments);
    namer.end(&mut list);
    let opened = match restorer.restore_helper.run(&list)?.of(opened) {
        result if result < 0 => return Err(VesselError::call(what, result)),
        number => number as u32,
    };
    let mut list = List::new();
    let lifted = restorer.lift(&mut list, opened);
    Ok(restorer.restore_helper.run(&list)?.of(lifted) as u32)
}

/// Returns the name to try for a deleted file: its own first, then alternatives.
pub(crate) fn candidate(name: &[u8], attempt: u32) -> Vec<u8> {
    match attempt {
        0 => name.to_vec(),
        attempt => {
            let part = name.get(..NAME_PART).unwrap_or(name);
            [b".", part, format!(".{attempt}").as_bytes()].concat()
        }
    }
}

/// Creates a deleted inode with `mkdirat` or `mknodat`, under its own name or an alternative. Returns the name.
pub(crate) fn node(
    restorer: &FileRestorer<'_>,
    of: &OpenFile,
    (parent, name): (u32, &[u8]),
    (call, mode): (libc::c_long, u32),
) -> Result<Vec<u8>, VesselError> {
    let namer = restorer.creator_of(of.id())?;
    let what = format!("create {}", of.display());
    let mut attempt = 0;
    loop {
        let name = candidate(name, attempt);
        let mut list = List::new();
        let path = list.path(&name);
        namer.begin(&mut list);
        let made = list.attempt(what.clone(), call, args![parent, path, mode, 0]);
        namer.end(&mut list);
        match restorer.restore_helper.run(&list)?.of(made) {
            0 => return Ok(name),
            result if result == -i64::from(libc::EEXIST) && attempt < NAMES => attempt += 1,
            result => return Err(VesselError::call(what, result)),
        }
    }
}

pub(crate) const SEAL_EXEC: u32 = 0x20;

/// Returns the name and the flags that create a memfd which can get `seals`.
pub(crate) fn memfd_arguments(of: &OpenFile, seals: u32) -> (&[u8], u32) {
    let how = match (of.file.mode.get() & 0o111 != 0, seals & SEAL_EXEC != 0) {
        (false, true) => MFD_NOEXEC_SEAL,
        _ => MFD_EXEC,
    };
    let name = of.path.strip_prefix(MEMFD).unwrap_or_default();
    (name, how | libc::MFD_CLOEXEC | libc::MFD_ALLOW_SEALING)
}
