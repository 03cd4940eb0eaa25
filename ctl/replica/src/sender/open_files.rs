// SPDX-License-Identifier: GPL-2.0
//! Finds the writers' open files in the trees.

use super::tree::Tree;
use crate::inode::Inode;
use crate::tracking::fanotify::Identity;
use crate::tracking::fanotify::Scope;
use crate::tracking::fanotify::SharedWatcher;
use rustix::fs;
use rustix::fs::AtFlags;
use rustix::fs::OFlags;
use rustix::io::Errno;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// Makes the round compare the file that `path` leads to.
pub(super) fn mark(path: &Path, trees: &mut [Tree], watcher: &SharedWatcher) -> io::Result<()> {
    // Neither call asks a server. FUSE answers an empty mask even to users that it keeps out.
    let found =
        fs::open(path, OFlags::PATH | OFlags::CLOEXEC, fs::Mode::empty()).and_then(|file| {
            let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
            let status = fs::statx(&file, "", flags, fs::StatxFlags::empty())?;
            Ok((
                file,
                fs::makedev(status.stx_dev_major, status.stx_dev_minor),
            ))
        });
    let (file, device) = match found {
        // A stale inode of NFS, or a bad one of FUSE.
        Err(Errno::STALE | Errno::IO) => return Ok(()),
        found => found?,
    };
    // A tree with an unwatched device is compared whole.
    if watcher.lock().has_device(device) {
        let identity = Identity::of(&Inode::new(file)?)?;
        trees.iter_mut().for_each(|tree| tree.mark_open(identity));
        return Ok(());
    }
    for tree in trees.iter_mut().filter(|tree| tree.is_upper_layer) {
        let link = pmig_sys::procfs::path::own_fd(file.as_raw_fd());
        tree.mark_suffixes(&std::fs::read_link(link)?)?;
    }
    Ok(())
}

impl Tree {
    fn mark_open(&mut self, identity: Identity) {
        self.named_open.push(identity);
        if let Some(node) = self.node_of(identity) {
            self.pending.add_inode(node, Scope::Everything);
        }
    }

    /// overlayfs hides the upper inode, whose path is a suffix of the file's. A false match costs a comparison.
    fn mark_suffixes(&mut self, path: &Path) -> io::Result<()> {
        let mut rest = path.components();
        while path.is_absolute() && rest.next().is_some() {
            match self.root.find(rest.as_path().as_os_str().as_bytes()) {
                Ok(Some(inode)) => self.mark_open(Identity::of(&inode)?),
                Err(error)
                    if !matches!(error.raw_os_error(), Some(libc::EXDEV | libc::ENAMETOOLONG)) =>
                {
                    return Err(error)
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Ends a round. What is open from now on has been named in it, or opened since the end of the round before.
    pub(super) fn remember_open_files(&mut self) {
        self.collect_events();
        self.recently_open = std::mem::take(&mut self.pending.opened);
        for identity in std::mem::take(&mut self.named_open) {
            let node = self.node_of(identity);
            self.recently_open.extend(node);
        }
    }

    /// The last `fput` of a file can be deferred past the freeze, as by AIO. It is then neither named nor reported as closed.
    pub(super) fn mark_recently_open(&mut self) {
        self.collect_events();
        self.recently_open.append(&mut self.pending.opened);
        for node in std::mem::take(&mut self.recently_open) {
            self.pending.add_inode(node, Scope::Everything);
        }
    }
}
