// SPDX-License-Identifier: GPL-2.0
//! Walks an item once, for its size, its owners and what leads out of it.

use crate::host::existing;
use crate::host::Host;
use crate::processes::Process;
use rustix::fs::IFlags;
use rustix::fs::Mode;
use rustix::fs::OFlags;
use rustix::io::Errno;
use std::collections::BTreeSet;
use std::fs;
use std::fs::Metadata;
use std::io;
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
    /// The first directory with chattr flags that a replica lacks. Its new files inherit them.
    pub(crate) flagged: Option<(PathBuf, String)>,
}

/// Returns the letters of those flags.
fn lost_flags(directory: &Path) -> io::Result<String> {
    let how = OFlags::DIRECTORY | OFlags::CLOEXEC;
    let flags = match rustix::fs::ioctl_getflags(rustix::fs::open(directory, how, Mode::empty())?) {
        Err(Errno::NOTTY | Errno::OPNOTSUPP | Errno::NOSYS) => IFlags::empty(),
        flags => flags?,
    };
    let all = [
        (IFlags::COMPRESSED, 'c'),
        (IFlags::JOURNALING, 'j'),
        (IFlags::PROJECT_INHERIT, 'P'),
    ];
    let set = all.into_iter().filter(|(flag, _)| flags.contains(*flag));
    Ok(set.map(|(_, letter)| letter).collect())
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
    let may_write = |inode: &Metadata| {
        !inode.is_symlink()
            && !uids.is_empty()
            && (uids.contains(&inode.uid())
                || inode.mode() & 0o002 != 0
                || (inode.mode() & 0o020 != 0 && gids.contains(&inode.gid())))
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
        bytes: top.blocks() * 512,
        is_writable: may_write(&top),
        ..Tree::default()
    };
    let mut hard_links = BTreeSet::new();
    let mut pending = Vec::from_iter(top.is_dir().then(|| root.to_owned()));
    while let Some(directory) = pending.pop() {
        if tree.flagged.is_none() {
            let letters = existing(lost_flags(&host.reach(&directory)), &directory)?;
            let letters = letters.filter(|letters| !letters.is_empty());
            tree.flagged = letters.map(|letters| (directory.clone(), letters));
        }
        for entry in existing(fs::read_dir(host.reach(&directory)), &directory)?
            .into_iter()
            .flatten()
        {
            let entry = entry?;
            let name = entry.file_name();
            let path = directory.join(&name);
            tree.has_entries = true;
            if skipped.contains(&path) {
                continue;
            }
            if name.as_encoded_bytes().starts_with(b".pmig-") {
                tree.reserved.push(path);
            } else if points.contains(&path.as_path()) {
                tree.boundaries.push(path);
            } else if let Some(inode) = existing(entry.metadata(), &path)? {
                if inode.is_dir() && inode.dev() != top.dev() {
                    tree.boundaries.push(path);
                    continue;
                }
                if inode.is_dir() || inode.nlink() == 1 || hard_links.insert(inode.ino()) {
                    tree.bytes += inode.blocks() * 512;
                }
                tree.is_writable = tree.is_writable || may_write(&inode);
                if inode.is_dir() {
                    pending.push(path);
                } else if inode.is_symlink() {
                    tree.links.push((path, inode.uid()));
                }
            }
        }
    }
    Ok(Some(tree))
}
