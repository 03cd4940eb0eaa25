// SPDX-License-Identifier: GPL-2.0
//! Walks an item once, for its size, its owners and what leads out of it.

use crate::host::existing;
use crate::host::Host;
use crate::processes::Process;
use nix::libc;
use pmig_host::paths::path_of;
use pmig_sys::file::Status;
use pmig_sys::metadata;
use pmig_sys::walk::Walk;
use rustix::fs::Mode;
use rustix::fs::OFlags;
use std::collections::BTreeSet;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;

#[derive(Default)]
pub(crate) struct Tree {
    pub(crate) is_file: bool,
    pub(crate) has_entries: bool,
    pub(crate) bytes: u64,
    /// Whether an unprivileged one of the processes may write any part.
    pub(crate) is_writable: bool,
    /// Symlinks, and their owners.
    pub(crate) links: Vec<(PathBuf, u32)>,
    /// Mount points and btrfs subvolumes.
    pub(crate) boundaries: Vec<PathBuf>,
    /// What pmig has staged or set aside there.
    pub(crate) reserved: Vec<PathBuf>,
    /// The first directory with chattr flags that a replica lacks, preferably protective ones. Its new files inherit them.
    pub(crate) flagged: Option<(PathBuf, String)>,
}

/// Returns the letters of those flags.
fn lost_flags(directory: &Path) -> io::Result<String> {
    let how = OFlags::DIRECTORY | OFlags::CLOEXEC;
    let flags = metadata::flags(rustix::fs::open(directory, how, Mode::empty())?)?;
    Ok(metadata::letters(flags, "cjP"))
}

/// Walks `root`, but for the absolute paths `skipped`. Returns `None` if it does not exist.
pub(crate) fn walk(
    host: &Host,
    root: &Path,
    skipped: &[PathBuf],
    processes: &[Process],
) -> io::Result<Option<Tree>> {
    let Some(top) = host.lstat(root)? else {
        return Ok(None);
    };
    let unprivileged = || processes.iter().filter(|process| process.uid != 0);
    let uids: BTreeSet<u32> = unprivileged().map(|process| process.uid).collect();
    let gids: BTreeSet<u32> = unprivileged()
        .flat_map(|process| process.gids.clone())
        .collect();
    let may_write = |inode: &Status| {
        inode.kind() != libc::S_IFLNK
            && !uids.is_empty()
            && (uids.contains(&inode.uid)
                || inode.mode & 0o002 != 0
                || (inode.mode & 0o020 != 0 && gids.contains(&inode.gid)))
    };
    let points: Vec<&Path> = host
        .mounts
        .0
        .iter()
        .map(|mount| mount.point())
        .filter(|point| point.starts_with(root))
        .collect();
    let mut tree = Tree {
        is_file: !top.is_dir(),
        ..Tree::default()
    };
    let mut hard_links = BTreeSet::new();
    let mut walk = Walk::new(&host.reach(root), root.as_os_str().as_bytes())?;
    while let Some(entry) = existing(walk.advance(), root)?.flatten() {
        let path = path_of(&entry.path).to_owned();
        let is_inner = path != root;
        tree.has_entries |= is_inner;
        if is_inner && skipped.contains(&path) {
            continue;
        }
        if is_inner
            && path
                .file_name()
                .is_some_and(|name| name.as_bytes().starts_with(b".pmig-"))
        {
            tree.reserved.push(path);
        } else if is_inner && points.contains(&path.as_path()) {
            tree.boundaries.push(path);
        } else if let Some(inode) = existing(entry.status(), &path)? {
            let is_directory = inode.kind() == libc::S_IFDIR;
            if is_directory && inode.device != top.dev() {
                tree.boundaries.push(path);
                continue;
            }
            if is_directory || inode.links == 1 || hard_links.insert(inode.inode) {
                tree.bytes += inode.allocated;
            }
            tree.is_writable |= may_write(&inode);
            let worst = tree
                .flagged
                .as_ref()
                .map(|(_, letters)| metadata::is_protective(letters));
            if is_directory && worst != Some(true) {
                let letters = existing(lost_flags(&host.reach(&path)), &path)?;
                let letters = letters.filter(|letters| !letters.is_empty());
                if let Some(letters) =
                    letters.filter(|letters| worst.is_none() || metadata::is_protective(letters))
                {
                    tree.flagged = Some((path.clone(), letters));
                }
            }
            if is_directory {
                existing(walk.enter(&entry), &path)?;
            } else if is_inner && inode.kind() == libc::S_IFLNK {
                tree.links.push((path, inode.uid));
            }
        }
    }
    Ok(Some(tree))
}
