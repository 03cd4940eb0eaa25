// SPDX-License-Identifier: GPL-2.0
//! Restores removed directories that are open, or are a working or root directory, by creating, opening and removing
//! them.

use crate::engine::fdstore::FileRestorer;
use crate::ghost_files;
use crate::ghost_files::pending_file::PendingFile;
use pmig_host::error::VesselError;
use pmig_host::paths::split;
use pmig_image::file::OpenFile;
use pmig_sys::file;
use pmig_sys::process;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::ghost_files::Contents;
use std::fs::File;
use std::os::fd::AsFd;

/// Restores one directory and all its open files.
pub(crate) fn make(
    restorer: &FileRestorer<'_>,
    first: &OpenFile,
    contents: &Contents,
    group: &[&OpenFile],
) -> Result<(), VesselError> {
    let (parent, name) =
        split(&first.path).ok_or_else(|| ghost_files::nodes::unsupported(first))?;
    let parent = ghost_files::nodes::directory(restorer, first, parent)?;
    if is_made_already(restorer, first) {
        let number = open(restorer, first, (parent, name), group)?;
        ghost_files::nodes::close(restorer, number)?;
        return ghost_files::nodes::close(restorer, parent);
    }
    let name =
        ghost_files::nodes::node(restorer, first, (parent, name), (libc::SYS_mkdirat, 0o700))?;
    let opened = open(restorer, first, (parent, &name), group);
    let removed = remove(restorer, first, (parent, &name));
    let number = opened?;
    removed?;
    let failed = || VesselError::agent(format!("stat {}", first.display()));
    let copy = process::pidfd_getfd(restorer.restore_helper.pidfd(), number).map_err(failed())?;
    // The owner of the parent could have swapped in a directory of root's, in order to become its owner.
    if file::status_of(copy.as_fd()).map_err(failed())?.links != 0 {
        return Err(VesselError::FileDiffers {
            path: first.display(),
            difference: "it was replaced while it was being created".to_owned(),
        });
    }
    PendingFile::new(File::from(copy), restorer.tree, first, contents).apply_metadata()?;
    ghost_files::nodes::close(restorer, number)?;
    ghost_files::nodes::close(restorer, parent)
}

/// Returns whether the directory was already created for the deleted files in it. Several removed directories may have
/// had the same name.
fn is_made_already(restorer: &FileRestorer<'_>, of: &OpenFile) -> bool {
    let is_namesake = |other: &&OpenFile| other.kind() == of.kind() && other.path == of.path;
    let first = || restorer.tree.files.iter().find(is_namesake);
    restorer.copies.is_transient(&of.path) && first().is_some_and(|one| one.object() == of.object())
}

/// Opens all open files of the directory. Returns an additional fd of the restore helper for it.
fn open(
    restorer: &FileRestorer<'_>,
    first: &OpenFile,
    (parent, name): (u32, &[u8]),
    group: &[&OpenFile],
) -> Result<u32, VesselError> {
    let namer = restorer.creator_of(first.id())?;
    let mut list = List::new();
    let path = list.path(name);
    let how = libc::O_RDONLY | libc::O_DIRECTORY | libc::O_NOFOLLOW | libc::O_CLOEXEC;
    let what = format!("open {}", first.display());
    namer.begin(&mut list);
    let opened = list.attempt(what, libc::SYS_openat, args![parent, path, how, 0]);
    namer.end(&mut list);
    let lifted = restorer.lift(&mut list, opened);
    let number = restorer.restore_helper.run(&list)?.of(lifted) as u32;
    for of in group {
        ghost_files::nodes::again(restorer, of, number)?;
    }
    Ok(number)
}

fn remove(
    restorer: &FileRestorer<'_>,
    of: &OpenFile,
    (parent, name): (u32, &[u8]),
) -> Result<(), VesselError> {
    let namer = restorer.creator_of(of.id())?;
    let mut list = List::new();
    let path = list.path(name);
    let what = format!("remove {}", of.display());
    namer.begin(&mut list);
    list.call(
        what,
        libc::SYS_unlinkat,
        args![parent, path, libc::AT_REMOVEDIR],
    );
    namer.end(&mut list);
    restorer.restore_helper.run(&list)?;
    Ok(())
}

/// Makes the vessel's `fd` its working directory.
pub(crate) fn chdir_to(vessel: &Vessel, what: String, fd: u32) -> Result<(), VesselError> {
    let mut list = List::new();
    list.call(what, libc::SYS_fchdir, args![fd]);
    vessel.run(&list)?;
    Ok(())
}

/// Makes the vessel's `fd` its root directory, keeping the working directory.
pub(crate) fn chroot_to(vessel: &Vessel, what: String, fd: u32) -> Result<(), VesselError> {
    let mut list = List::new();
    let here = list.path(b".");
    let arguments = args![libc::AT_FDCWD, here, libc::O_PATH | libc::O_CLOEXEC, 0];
    let working = list.call(what.clone(), libc::SYS_openat, arguments);
    list.call(what.clone(), libc::SYS_fchdir, args![fd]);
    list.call(what.clone(), libc::SYS_chroot, args![here]);
    list.call(what.clone(), libc::SYS_fchdir, args![working]);
    list.call(what, libc::SYS_close, args![working]);
    vessel.run(&list)?;
    Ok(())
}
