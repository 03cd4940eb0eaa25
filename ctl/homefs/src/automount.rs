// SPDX-License-Identifier: GPL-2.0
//! Triggers automounts, which a lookup with `O_PATH` does not (`follow_automount()`, fs/namei.c).
//!
//! A client's lookup may be that of `ls -l`, which must mount nothing. So a directory of autofs is mounted when it is used. Its
//! node then becomes the root of that mount: with another one, the client's kernel would take it for removed.
//!
//! The mount may not expire until the job ends or comes home.

use crate::paths;
use crate::paths::Roots;
use nix::fcntl;
use nix::fcntl::OFlag;
use nix::fcntl::OpenHow;
use nix::fcntl::ResolveFlag;
use nix::fcntl::AT_FDCWD;
use nix::sys::statfs;
use pmig_relay::files::Place;
use pmig_sys::gone::UnlessGone;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;

/// Returns whether a directory is of autofs, whose `statfs` never fails.
pub(crate) fn is_trigger(directory: &File) -> io::Result<bool> {
    let found = statfs::fstatfs(directory).unless_unreadable()?;
    Ok(found.is_some_and(|found| found.filesystem_type() == statfs::AUTOFS_SUPER_MAGIC))
}

fn enter(start: impl AsFd, path: &[u8], rules: ResolveFlag) -> io::Result<File> {
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_NO_SYMLINKS | rules);
    paths::unless_procfs(fcntl::openat2(start, path, how)?.into())
}

/// Waits for the automounter, and returns what is then at the place of `trigger`. For an indirect map that is itself.
pub(crate) fn mount(trigger: &File) -> io::Result<File> {
    let path = paths::path_of(trigger)?;
    enter(AT_FDCWD, path.as_os_str().as_bytes(), ResolveFlag::empty())
}

/// Opens a file with `O_PATH`. The kernel mounts what needs no automounter, such as a submount of NFS.
pub(crate) fn look_up(roots: &Roots, place: &Place) -> io::Result<File> {
    let start = roots.0.get(&place.root).ok_or(nix::errno::Errno::ENOENT)?;
    let found = paths::resolve(start, &place.path)?;
    match paths::stat(&found)?.is_directory()
        && pmig_sys::file::may_be_shared(found.as_fd())
        && !is_trigger(&found)?
    {
        true => enter(start, &place.path, ResolveFlag::RESOLVE_BENEATH),
        false => Ok(found),
    }
}
