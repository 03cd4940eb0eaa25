// SPDX-License-Identifier: GPL-2.0
//! Restores directories, symlinks and device nodes in mounts whose contents migrate.

use crate::image::paths::path_of;
use crate::image::tree::Tree;
use crate::resources::files::symlinks::Parent;
use crate::resources::mounts::image::is_whiteout;
use crate::resources::mounts::image::Node;
use crate::restorer::error::VesselError;
use nix::dir::Dir;
use nix::errno::Errno;
use nix::fcntl::AtFlags;
use nix::fcntl::OFlag;
use nix::sys::stat::fchmodat;
use nix::sys::stat::fstatat;
use nix::sys::stat::mkdirat;
use nix::sys::stat::mknodat;
use nix::sys::stat::utimensat;
use nix::sys::stat::FchmodatFlags;
use nix::sys::stat::Mode;
use nix::sys::stat::SFlag;
use nix::sys::stat::UtimensatFlags;
use nix::sys::time::TimeSpec;
use nix::unistd::fchownat;
use nix::unistd::symlinkat;
use nix::unistd::unlinkat;
use nix::unistd::Gid;
use nix::unistd::Uid;
use nix::unistd::UnlinkatFlags;
use std::collections::HashMap;
use std::ffi::CString;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;

/// Removes the contents of a directory.
pub(crate) fn empty(inside: &mut Dir) -> nix::Result<()> {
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
fn remove_all(directory: BorrowedFd<'_>, name: &[u8]) -> nix::Result<()> {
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

pub(crate) fn make_node(one: &Node) -> io::Result<()> {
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
        libc::S_IFLNK => symlinkat(path_of(&one.target), directory, name),
        _ => {
            let kind = SFlag::from_bits_truncate(kind);
            mknodat(directory, name, kind, Mode::S_IRUSR, node.special.get())
        }
    };
    match made {
        // The root of the mount, or an existing node. The type must match, or root could follow a symlink.
        Err(Errno::EEXIST) => {
            let found = fstatat(directory, name, AtFlags::AT_SYMLINK_NOFOLLOW)?;
            if found.st_mode & libc::S_IFMT != kind {
                return Err(Errno::EEXIST.into());
            }
        }
        made => made?,
    }
    let owner = Some(Uid::from_raw(node.uid.get()));
    let group = Some(Gid::from_raw(node.gid.get()));
    fchownat(directory, name, owner, group, AtFlags::AT_SYMLINK_NOFOLLOW)?;
    if kind != libc::S_IFLNK {
        let mode = Mode::from_bits_truncate(mode & 0o7777);
        fchmodat(directory, name, mode, FchmodatFlags::FollowSymlink)?;
    }
    let time = TimeSpec::new(
        node.mtime_seconds.get(),
        node.mtime_nanoseconds.get().into(),
    );
    let stay = UtimensatFlags::NoFollowSymlink;
    Ok(utimensat(directory, name, &time, &time, stay)?)
}

/// Returns whether one node can be updated to the other in place.
fn is_same(one: &Node, other: &Node) -> bool {
    let kind = |one: &Node| one.node.mode.get() & libc::S_IFMT;
    (kind(one), one.node.special, &one.target) == (kind(other), other.node.special, &other.target)
}

fn remove_node(one: &Node) -> io::Result<()> {
    let parent = Parent::of(&one.path)?;
    let (directory, name) = parent.entry(&one.path);
    Ok(remove_all(directory, name)?)
}

/// Updates the contents of the mounts from the survey `before` to `tree`. The calling thread must be in their
/// namespace.
pub(crate) fn refresh<'a>(before: &'a Tree, tree: &'a Tree) -> Result<(), VesselError> {
    // A file that replaces a deleted one has two nodes: a whiteout and itself.
    let by_name = |tree: &'a Tree| -> HashMap<(&'a [u8], bool), &'a Node> {
        let nodes = tree.nodes.iter();
        nodes.map(|one| (name_of(one), one)).collect()
    };
    let (then, now) = (by_name(before), by_name(tree));
    let is_other = |one: &&Node| now.get(&name_of(one)).is_none_or(|new| !is_same(one, new));
    let nodes = before.nodes.iter().filter(|one| !is_whiteout(&one.node));
    for one in nodes.filter(is_other).rev() {
        let what = VesselError::agent(format!("remove {}", path_of(&one.path).display()));
        remove_node(one).map_err(what)?;
    }
    // Whiteouts of the survey are already applied, and staged files may be in their place by now.
    let is_done = |one: &Node| is_whiteout(&one.node) && then.contains_key(&name_of(one));
    make_nodes(tree, is_done).map_err(VesselError::agent("restore the contents of mounts"))
}

fn name_of(one: &Node) -> (&[u8], bool) {
    (&one.path, is_whiteout(&one.node))
}

/// Creates or updates all nodes, except those for which `is_done` holds.
pub(crate) fn make_nodes(tree: &Tree, is_done: impl Fn(&Node) -> bool) -> io::Result<()> {
    // Skip nodes that another mount covers.
    let is_hidden = |node: &&Node| {
        let mut at = tree.mounts.iter().filter(|one| one.path == node.path);
        at.any(|one| !one.source.has_own_files())
    };
    let nodes = tree.nodes.iter().filter(|one| !is_done(one));
    for one in nodes.filter(|one| !is_hidden(one)) {
        make_node(one).map_err(|error| {
            let text = format!("{}: {error}", path_of(&one.path).display());
            io::Error::new(error.kind(), text)
        })?;
    }
    Ok(())
}
