// SPDX-License-Identifier: GPL-2.0
//! Creates and removes directories, symlinks and device nodes.

use nix::dir::Dir;
use nix::errno::Errno;
use nix::fcntl::openat;
use nix::fcntl::readlinkat;
use nix::fcntl::OFlag;
use nix::sys::stat::fstat;
use nix::sys::stat::mkdirat;
use nix::sys::stat::mknodat;
use nix::sys::stat::Mode;
use nix::sys::stat::SFlag;
use nix::unistd::symlinkat;
use nix::unistd::unlinkat;
use nix::unistd::UnlinkatFlags;
use pmig_host::paths::path_of;
use pmig_host::symlinks::Parent;
use pmig_image::mounts::is_whiteout;
use pmig_image::mounts::Node;
use pmig_sys::metadata::Attributes;
use std::ffi::CString;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;

/// Removes the contents of a directory.
fn empty(inside: &mut Dir) -> nix::Result<()> {
    let names: Vec<CString> = inside
        .iter()
        .flatten()
        .map(|entry| entry.file_name().to_owned())
        .filter(|name| !matches!(name.to_bytes(), b"." | b".."))
        .collect();
    // Staged files would be lost.
    if names
        .iter()
        .any(|name| name.to_bytes().starts_with(b".pmig-"))
    {
        return Err(Errno::EBUSY);
    }
    for name in names {
        remove_all(inside.as_fd(), name.to_bytes())?;
    }
    Ok(())
}

/// Removes a file, or a directory recursively.
pub fn remove_all(directory: BorrowedFd<'_>, name: &[u8]) -> nix::Result<()> {
    match unlinkat(directory, name, UnlinkatFlags::NoRemoveDir) {
        Err(Errno::EISDIR) => {}
        Err(Errno::ENOENT) => return Ok(()),
        result => return result,
    }
    let how = OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let mut inside = Dir::openat(directory, name, how, Mode::empty())?;
    empty(&mut inside)?;
    unlinkat(directory, name, UnlinkatFlags::RemoveDir)
}

/// Creates a [hard link](Node::is_hard_link), once its target has its name.
pub(crate) fn make_hard_link(link: &Node) -> io::Result<()> {
    let (from, to) = (Parent::of(&link.target)?, Parent::of(&link.path)?);
    std::fs::hard_link(from.reach(&link.target), to.reach(&link.path))
}

/// Creates or updates any node but a hard link.
pub fn make_node(one: &Node) -> io::Result<()> {
    if one.is_hard_link() {
        return Ok(());
    }
    // Anyone with write access could plant a symlink in the path. procfs may not be mounted yet, so use the fd
    // directly.
    let parent = Parent::of(&one.path)?;
    let (directory, name) = parent.entry(&one.path);
    let node = &one.node;
    if is_whiteout(node) {
        return Ok(remove_all(directory, name)?);
    }
    let mode = node.mode.get();
    let kind = mode & libc::S_IFMT;
    let made = match kind {
        libc::S_IFDIR => mkdirat(directory, name, Mode::S_IRWXU),
        libc::S_IFLNK => {
            // An engine may have made it, with the target that it had at first.
            if readlinkat(directory, name).is_ok_and(|old| old != path_of(&one.target)) {
                unlinkat(directory, name, UnlinkatFlags::NoRemoveDir)?;
            }
            symlinkat(path_of(&one.target), directory, name)
        }
        _ => {
            let kind = SFlag::from_bits_truncate(kind);
            mknodat(directory, name, kind, Mode::S_IRUSR, node.special.get())
        }
    };
    // It may be the root of the mount, or an existing node.
    if made != Err(Errno::EEXIST) {
        made?;
    }
    let how = OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let handle = openat(directory, name, how, Mode::empty())?;
    if fstat(&handle)?.st_mode & libc::S_IFMT != kind {
        return Err(Errno::EEXIST.into());
    }
    let mtime = (node.mtime_seconds.get(), node.mtime_nanoseconds.get());
    let attributes = Attributes {
        uid: node.uid.get(),
        gid: node.gid.get(),
        mode,
        atime: mtime,
        mtime,
        ..Attributes::default()
    };
    attributes.apply(handle)
}
