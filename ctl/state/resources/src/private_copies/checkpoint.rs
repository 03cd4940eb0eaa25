// SPDX-License-Identifier: GPL-2.0
//! Restores the deleted libraries in a checkpoint as private copies. As ghost files they would need a writable `/usr`.

use crate::private_copies::capture;
use nix::sys::memfd::memfd_create;
use nix::sys::memfd::MFdFlags;
use pmig_checkpoint::format::windows;
use pmig_checkpoint::reader::Checkpoint;
use pmig_image::shmem::Inode;
use pmig_image::tree::Tree;
use pmig_wire::ghost_files::Contents;
use std::fs::File;
use std::io;
use std::os::unix::fs::fchown;
use std::os::unix::fs::FileExt;

/// The ghost files that were taken out of a tree.
#[derive(Debug)]
pub struct SavedFiles(Vec<Contents>);

impl SavedFiles {
    /// Marks them in `tree`, as the source of a migration would have. Returns `None` if there are none.
    pub fn take(tree: &mut Tree) -> Option<Self> {
        tree.installed.is_enabled = true;
        capture::mark_deleted(tree);
        let is_taken = |id| tree.installed.is_deleted(id);
        let taken: Vec<_>;
        (taken, tree.contents) = tree
            .contents
            .iter()
            .partition(|one| is_taken(one.file.get()));
        tree.attributes.retain(|one| !is_taken(one.file));
        (!taken.is_empty()).then_some(Self(taken))
    }

    /// Returns a memfd with the data and the owner of the open file `id`.
    pub fn open(&self, checkpoint: &Checkpoint, tree: &Tree, id: u32) -> io::Result<File> {
        let of = tree.file(id).ok_or(io::ErrorKind::NotFound)?;
        let is_its = |one: &&Contents| {
            tree.file(one.file.get())
                .is_some_and(|own| own.object() == of.object())
        };
        let contents = self.0.iter().find(is_its).ok_or(io::ErrorKind::NotFound)?;
        let file = File::from(memfd_create(c"pmig", MFdFlags::MFD_CLOEXEC)?);
        let object = Inode::of(of).into();
        for part in checkpoint
            .extents(object)
            .iter()
            .flat_map(windows)
            .take_while(|part| part.start < of.file.size.get())
        {
            file.write_all_at(&checkpoint.read(object, &part)?, part.start)?;
        }
        file.set_len(of.file.size.get())?;
        fchown(&file, Some(contents.uid.get()), Some(contents.gid.get()))?;
        Ok(file)
    }
}
