// SPDX-License-Identifier: GPL-2.0
//! Restores removed directories that are open, or are a working or root directory, by creating, opening and removing
//! them.

use super::list::args;
use super::list::List;
use super::made;
use super::made::PendingFile;
use super::store::FileRestorer;
use super::vessel::Vessel;
use super::VesselError;
use crate::image::split;
use crate::image::OpenFile;
use crate::sys::file;
use crate::sys::process;
use pmig_wire::contents::Contents;
use std::fs::File;
use std::os::fd::AsFd;

/// Restores one directory and all its open files.
pub(super) fn make(
    maker: &FileRestorer<'_>,
    first: &OpenFile,
    contents: &Contents,
    group: &[&OpenFile],
) -> Result<(), VesselError> {
    let (parent, name) = split(&first.path).ok_or_else(|| made::unsupported(first))?;
    let parent = made::directory(maker, parent)?;
    if is_made_already(maker, first) {
        let number = open(maker, first, (parent, name), group)?;
        made::close(maker, number)?;
        return made::close(maker, parent);
    }
    let name = made::node(maker, first, (parent, name), (libc::SYS_mkdirat, 0o700))?;
    let opened = open(maker, first, (parent, &name), group);
    let removed = remove(maker, first, (parent, &name));
    let number = opened?;
    removed?;
    let failed = || VesselError::agent(format!("stat {}", first.display()));
    let copy = process::pidfd_getfd(maker.keeper.pidfd(), number).map_err(failed())?;
    // The owner of the parent could have swapped in a directory of root's, in order to become its owner.
    if file::status_of(copy.as_fd()).map_err(failed())?.links != 0 {
        return Err(VesselError::FileDiffers {
            path: first.display(),
            difference: "it was replaced while it was being created".to_owned(),
        });
    }
    PendingFile::new(File::from(copy), maker.tree, first, contents).dress()?;
    made::close(maker, number)?;
    made::close(maker, parent)
}

/// Returns whether the directory was already created for the deleted files in it. Several removed directories may have
/// had the same name.
fn is_made_already(maker: &FileRestorer<'_>, of: &OpenFile) -> bool {
    let is_namesake = |other: &&OpenFile| other.kind() == of.kind() && other.path == of.path;
    let first = || maker.tree.files.iter().find(is_namesake);
    maker.copies.is_transient(&of.path) && first().is_some_and(|one| one.object() == of.object())
}

/// Opens all open files of the directory. Returns an additional fd of the restore helper for it.
fn open(
    maker: &FileRestorer<'_>,
    first: &OpenFile,
    (parent, name): (u32, &[u8]),
    group: &[&OpenFile],
) -> Result<u32, VesselError> {
    let namer = maker.creator_of(first.id())?;
    let mut list = List::new();
    let path = list.path(name);
    let how = libc::O_RDONLY | libc::O_DIRECTORY | libc::O_NOFOLLOW | libc::O_CLOEXEC;
    let what = format!("open {}", first.display());
    namer.begin(&mut list);
    let opened = list.attempt(what, libc::SYS_openat, args![parent, path, how, 0]);
    namer.end(&mut list);
    let lifted = maker.lift(&mut list, opened);
    let number = maker.keeper.run(&list)?.of(lifted) as u32;
    for of in group {
        made::again(maker, of, number)?;
    }
    Ok(number)
}

fn remove(
    maker: &FileRestorer<'_>,
    of: &OpenFile,
    (parent, name): (u32, &[u8]),
) -> Result<(), VesselError> {
    let namer = maker.creator_of(of.id())?;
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
    maker.keeper.run(&list)?;
    Ok(())
}

/// Makes the vessel's `fd` its working directory.
pub(super) fn chdir_to(vessel: &Vessel, what: String, fd: u32) -> Result<(), VesselError> {
    let mut list = List::new();
    list.call(what, libc::SYS_fchdir, args![fd]);
    vessel.run(&list)?;
    Ok(())
}

/// Makes the vessel's `fd` its root directory, keeping the working directory.
pub(super) fn chroot_to(vessel: &Vessel, what: String, fd: u32) -> Result<(), VesselError> {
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
