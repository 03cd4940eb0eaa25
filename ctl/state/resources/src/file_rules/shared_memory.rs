// SPDX-License-Identifier: GPL-2.0
//! Unlinks the named shared memory of a service that has left, like its System V segments.
//!
//! Once the service has been restarted elsewhere, nothing would tell such a file from another program's, and its way back
//! would be refused.

use crate::engine::resource::Leftover;
use pmig_files::stale_copies::capture::remnant;
use pmig_files::undo_log::files::Stamp;
use pmig_host::paths::is_below;
use pmig_host::paths::path_of;
use pmig_host::symlinks::Parent;
use pmig_image::filesync::StaleCopy;
use pmig_image::tree::Tree;
use pmig_sys::gone::UnlessGone;
use pmig_sys::setns;
use pmig_wire::file::open;
use pmig_wire::ghost_files::CONTENTS_UNTRACED;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;

/// The files in `/dev/shm` and `/run` that were sent, that it has mapped for writing, and that no other process has open.
#[derive(Debug)]
pub struct SharedMemory {
    files: Vec<StaleCopy>,
    /// Its accounts. Another's file stays, since its owner may open it again.
    users: Vec<u32>,
}

impl SharedMemory {
    pub fn of(tree: &Tree) -> Self {
        let mut files = Vec::new();
        for offer in tree.offered() {
            let path = &offer.first.path;
            if offer.contents.flags.get() & CONTENTS_UNTRACED != 0
                && (is_below(path, b"/dev/shm") || is_below(path, b"/run"))
                && tree.is_hosts(path)
                && !offer.group.iter().any(|of| of.has(open::CONTENT_SHARED))
            {
                files.push(remnant(offer.first));
            }
        }
        let users = Vec::from_iter(tree.processes.iter().map(|image| image.file_user().0));
        Self { files, users }
    }
}

fn unlink_unless_changed(file: &StaleCopy, users: &[u32]) -> io::Result<()> {
    let parent = Parent::of(&file.path)?;
    let path = parent.reach(&file.path);
    let is_own = users.contains(&fs::symlink_metadata(&path)?.uid());
    match Stamp::of_path(path.as_os_str().as_bytes())? {
        Some(stamp) if is_own && stamp.is_of(file) => fs::remove_file(path),
        _ => Ok(()),
    }
}

impl Leftover for SharedMemory {
    fn remove(&mut self) {
        let users = &self.users;
        for file in self.files.drain(..) {
            if let Err(error) = setns::outside(|| unlink_unless_changed(&file, users)).unless_gone()
            {
                tracing::warn!(%error, path = %path_of(&file.path).display(), "cannot remove shared memory");
            }
        }
    }
}
