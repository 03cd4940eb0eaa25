// SPDX-License-Identifier: GPL-2.0
//! Walks a directory tree without following symlinks or crossing mount points. Each entry is opened relative to its
//! directory, because the owner may swap a directory for a symlink meanwhile.

use crate::files::manifest::SPECIAL;
use nix::errno::Errno;
use nix::fcntl::openat;
use nix::fcntl::OFlag;
use nix::sys::stat::Mode;
use pmig_host::symlinks::Parent;
use pmig_sys::credentials;
use pmig_sys::credentials::FileCredentials;
use pmig_sys::file;
use pmig_sys::file::Status;
use pmig_sys::procfs;
use std::collections::HashSet;
use std::fs;
use std::io;
use std::io::ErrorKind;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;

/// The longest path that leaves room for the name of a staged file.
const MAX_PATH: usize = libc::PATH_MAX as usize - 64;

/// Another migration may be staging files under such names.
pub(super) const RESERVED: &str = "names that begin with .pmig- are reserved";

/// A file of any type in a tree.
pub(crate) struct Entry {
    pub(crate) path: Vec<u8>,
    pub(crate) status: Status,
    /// Opened with `O_PATH`.
    pub(crate) handle: Arc<OwnedFd>,
    /// Why it cannot be copied.
    pub(crate) skipped: Option<&'static str>,
}

/// Calls `visit` for `root` and all below it, parents first, except for the directories in `known`. Returns the
/// directories that it has entered. What disappears meanwhile is left out. With an `owner`, it skips what is not his.
pub(crate) fn walk(
    root: &[u8],
    known: &HashSet<Vec<u8>>,
    owner: Option<&FileCredentials>,
    mut visit: impl FnMut(Entry) -> io::Result<()>,
) -> io::Result<Vec<Vec<u8>>> {
    walk_with_reserved(root, known, owner, |entry| match entry.skipped {
        Some(RESERVED) => Ok(()),
        _ => visit(entry),
    })
}

/// Like [`walk`], but also visits the entries with [`RESERVED`] names, as skipped ones.
pub(super) fn walk_with_reserved(
    root: &[u8],
    known: &HashSet<Vec<u8>>,
    owner: Option<&FileCredentials>,
    mut visit: impl FnMut(Entry) -> io::Result<()>,
) -> io::Result<Vec<Vec<u8>>> {
    let _user = credentials::assume(owner)?;
    let is_foreign = |status: &Status| {
        owner.is_some_and(|own| {
            status.uid != own.uid || status.gid != own.gid && !own.groups.contains(&status.gid)
        })
    };
    let mut entered = Vec::new();
    let first = match Parent::of(root) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        parent => {
            let parent = parent?;
            let (directory, name) = parent.entry(root);
            open(directory, name, root.to_vec(), true)?
        }
    };
    let mut next = first.filter(|entry| entry.status.kind() == libc::S_IFDIR);
    // The directories from the root down to the current one.
    let mut stack: Vec<(Vec<u8>, Arc<OwnedFd>, fs::ReadDir)> = Vec::new();
    loop {
        if let Some(entry) = next.take().filter(|entry| !known.contains(&entry.path)) {
            if entry.status.kind() == libc::S_IFDIR && entry.skipped.is_none() {
                let names = match fs::read_dir(procfs::path::own_fd(entry.handle.as_raw_fd())) {
                    Err(error) if error.kind() == ErrorKind::NotFound => continue,
                    names => names?,
                };
                entered.push(entry.path.clone());
                stack.push((entry.path.clone(), entry.handle.clone(), names));
            }
            visit(entry)?;
        }
        let Some((path, directory, names)) = stack.last_mut() else {
            return Ok(entered);
        };
        let Some(found) = names.next() else {
            stack.pop();
            continue;
        };
        let name = found?.file_name();
        let path = [path.as_slice(), b"/", name.as_bytes()].concat();
        next = open(directory.as_fd(), name.as_bytes(), path, false)?;
        if let Some(entry) = &mut next {
            if name.as_bytes().starts_with(b".pmig-") {
                entry.skipped = Some(RESERVED);
            } else if is_foreign(&entry.status) {
                entry.skipped = Some("it has another owner or group");
            }
        }
    }
}

fn open(
    directory: impl AsFd,
    name: &[u8],
    path: Vec<u8>,
    is_root: bool,
) -> io::Result<Option<Entry>> {
    let how = OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let handle = match openat(directory, name, how, Mode::empty()) {
        Err(Errno::ENOENT) => return Ok(None),
        handle => handle?,
    };
    // Without `AT_STATX_FORCE_SYNC`, which would wait for the server of a network file system that is mounted here.
    let status = file::status_of_cached(handle.as_fd())?;
    let skipped = match status.kind() {
        _ if status.is_mount() && !is_root => Some("a mount point"),
        _ if path.len() > MAX_PATH => Some("its path is too long"),
        libc::S_IFREG if status.attributes & SPECIAL != 0 => {
            Some("immutable, append-only, encrypted or under fs-verity")
        }
        libc::S_IFREG | libc::S_IFDIR | libc::S_IFLNK => None,
        _ => Some("a socket, FIFO or device"),
    };
    Ok(Some(Entry {
        path,
        status,
        handle: Arc::new(handle),
        skipped,
    }))
}
