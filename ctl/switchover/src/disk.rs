// SPDX-License-Identifier: GPL-2.0
//! Durable file system steps. None follows a symlink: a peer or a service controls parts of their paths.

use nix::fcntl::openat2;
use nix::fcntl::renameat2;
use nix::fcntl::AtFlags;
use nix::fcntl::OFlag;
use nix::fcntl::OpenHow;
use nix::fcntl::RenameFlags;
use nix::fcntl::ResolveFlag;
use nix::fcntl::AT_FDCWD;
use nix::sys::stat::mkdirat;
use nix::sys::stat::Mode;
use nix::unistd::linkat;
use nix::unistd::unlinkat;
use nix::unistd::UnlinkatFlags;
use pmig_host::workload::Ancestor;
use pmig_sys::gone::UnlessGone;
use pmig_sys::metadata;
use std::ffi::OsStr;
use std::fs::File;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Precedes each change on disk. Tests crash here.
pub(crate) fn crash_point() -> io::Result<()> {
    #[cfg(test)]
    crate::tests::count_step()?;
    Ok(())
}

pub(crate) fn open(path: &Path, flags: OFlag) -> io::Result<File> {
    let how = OpenHow::new()
        .flags(flags | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_NO_SYMLINKS);
    Ok(openat2(AT_FDCWD, path, how)?.into())
}

pub(crate) fn open_directory(path: &Path) -> io::Result<File> {
    open(path, OFlag::O_DIRECTORY)
}

fn open_parent(path: &Path) -> io::Result<(File, &OsStr)> {
    let (parent, name) = path
        .parent()
        .zip(path.file_name())
        .ok_or(io::ErrorKind::InvalidInput)?;
    Ok((open_directory(parent)?, name))
}

pub(crate) fn status(path: &Path) -> io::Result<Option<Metadata>> {
    open(path, OFlag::O_PATH | OFlag::O_NOFOLLOW)
        .and_then(|file| file.metadata())
        .unless_gone()
}

/// Returns whether the error says that an ancestor is a symlink or a file.
pub(crate) fn is_obstructed(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ELOOP | libc::ENOTDIR))
}

pub(crate) fn exists(path: &Path) -> io::Result<bool> {
    match status(path) {
        Err(error) if is_obstructed(&error) => Ok(false),
        found => Ok(found?.is_some()),
    }
}

/// Renames without replacing.
pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    crash_point()?;
    let ((old, old_name), (new, new_name)) = (open_parent(from)?, open_parent(to)?);
    renameat2(
        &old,
        old_name,
        &new,
        new_name,
        RenameFlags::RENAME_NOREPLACE,
    )
    .map_err(|errno| {
        io::Error::other(format!(
            "cannot move {} to {}: {}",
            from.display(),
            to.display(),
            errno.desc()
        ))
    })?;
    new.sync_all()?;
    old.sync_all()
}

pub(crate) fn link(from: &Path, to: &Path) -> io::Result<()> {
    crash_point()?;
    let ((old, old_name), (new, new_name)) = (open_parent(from)?, open_parent(to)?);
    linkat(&old, old_name, &new, new_name, AtFlags::empty())?;
    new.sync_all()
}

/// Replaces `to` atomically by a link to `from`, by way of the name `temporary`.
pub(crate) fn link_over(from: &Path, to: &Path, temporary: &Path) -> io::Result<()> {
    unlink(temporary).unless_gone()?;
    link(from, temporary)?;
    crash_point()?;
    let ((old, old_name), (new, new_name)) = (open_parent(temporary)?, open_parent(to)?);
    renameat2(&old, old_name, &new, new_name, RenameFlags::empty())?;
    new.sync_all()
}

pub(crate) fn unlink(path: &Path) -> io::Result<()> {
    crash_point()?;
    let (parent, name) = open_parent(path)?;
    unlinkat(&parent, name, UnlinkatFlags::NoRemoveDir)?;
    parent.sync_all()
}

pub(crate) fn remove_empty(path: &Path) -> io::Result<()> {
    crash_point()?;
    let (parent, name) = open_parent(path)?;
    unlinkat(&parent, name, UnlinkatFlags::RemoveDir).map_err(|errno| {
        io::Error::other(format!(
            "{} is in the way: {}",
            path.display(),
            errno.desc()
        ))
    })?;
    parent.sync_all()
}

/// Creates a directory with `mode`, and its missing ancestors, unless it exists.
pub(crate) fn create(path: &Path, mode: u32) -> io::Result<()> {
    if exists(path)? {
        return Ok(());
    }
    create_parents(path, &[])?;
    crash_point()?;
    let (parent, name) = open_parent(path)?;
    mkdirat(&parent, name, Mode::S_IRWXU)?;
    metadata::set_mode(open_directory(path)?, mode)?;
    parent.sync_all()
}

/// Creates a missing directory with this owner and mode.
pub(crate) fn create_as(path: &Path, access: Ancestor) -> io::Result<()> {
    create(path, access.mode)?;
    metadata::set_owner(open_directory(path)?, access.uid, access.gid)
}

/// Returns the owner and mode of `path`, if it exists.
pub(crate) fn access(path: &Path) -> io::Result<Option<Ancestor>> {
    Ok(status(path)?.map(|status| Ancestor {
        uid: status.uid(),
        gid: status.gid(),
        mode: status.mode() & 0o7777,
    }))
}

/// Creates the missing `ancestors` of `path`, of which the parent is the first. Those that are not listed are root's.
pub(crate) fn create_parents(path: &Path, ancestors: &[Ancestor]) -> io::Result<()> {
    let parent = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    match ancestors.split_first() {
        Some((model, above)) if !exists(parent)? => {
            create_parents(parent, above)?;
            create_as(parent, *model)
        }
        _ => create(parent, 0o755),
    }
}

/// Creates the missing ancestors of `path` with the owners and modes of those of `model`.
pub(crate) fn create_parents_like(path: &Path, model: &Path) -> io::Result<()> {
    let (parent, model) = path
        .parent()
        .zip(model.parent())
        .ok_or(io::ErrorKind::InvalidInput)?;
    if exists(parent)? {
        return Ok(());
    }
    create_parents_like(parent, model)?;
    let model = open_directory(model)?.metadata()?;
    create(parent, model.mode())?;
    metadata::set_owner(open_directory(parent)?, model.uid(), model.gid())
}
