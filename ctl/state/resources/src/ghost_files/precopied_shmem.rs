// SPDX-License-Identifier: GPL-2.0
//! The destination's side of the pre-copy of shmem files.

use crate::engine::fd_passing::give;
use crate::engine::fd_passing::make_mailbox;
use crate::engine::fdstore::FileRestorer;
use crate::ghost_files;
use pmig_files::blocks;
use pmig_host::error::VesselError;
use pmig_image::file::OpenFile;
use pmig_image::ranges;
use pmig_image::shmem::Inode;
use pmig_image::tree::Tree;
use pmig_vessels::cleanup_list::CleanupList;
use pmig_vessels::syscall_list::args;
use pmig_wire::file::FileKind;
use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;

/// Bytes per write of a local copy.
const CHUNK: u64 = 256 << 10;

/// What cannot be changed of an object once it is created.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    Anonymous {
        size: u64,
    },
    Memfd {
        name: Vec<u8>,
        flags: u32,
    },
    Segment {
        id: u32,
        key: u32,
        mode: u32,
        size: u64,
    },
}

impl Shape {
    /// Returns `None` for a file that only the restore can create.
    pub(crate) fn of(tree: &Tree, of: &OpenFile) -> Option<Self> {
        // A NUMA policy must precede the pages.
        if of.kind() != FileKind::Memfd
            || !tree.file_policies.is_empty()
            || tree.huge_file(of.id()).is_some()
        {
            return None;
        }
        if of.is_memory_file() {
            // A survey has no seals, but a memfd without `x` bits nearly always has `F_SEAL_EXEC`.
            let (name, flags) =
                ghost_files::nodes::memfd_arguments(of, ghost_files::nodes::SEAL_EXEC);
            return Some(Self::Memfd {
                name: name.to_vec(),
                flags,
            });
        }
        if !of.is_segment() {
            return Some(Self::Anonymous {
                size: of.file.size.get(),
            });
        }
        // Cleanup lists are for the host's IPC namespace.
        tree.segment_of(of)
            .filter(|_| tree.ipc_namespace.is_none())
            .map(|segment| Self::Segment {
                id: segment.ipc.id.get(),
                key: segment.ipc.key.get(),
                mode: segment.ipc.mode.get(),
                size: segment.size.get(),
            })
    }
}

#[derive(Debug)]
pub(crate) struct Object {
    pub(crate) file: File,
    pub(crate) size: u64,
    /// `None` if the file only stores the data.
    pub(crate) shape: Option<Shape>,
    /// Removes a System V segment.
    pub(crate) created: CleanupList,
    /// Whether the present restore uses the file itself.
    pub(crate) is_claimed: bool,
}

/// The pre-copied shmem files of a tree.
#[derive(Debug, Default)]
pub struct PrecopiedShmem(pub(crate) HashMap<Inode, Object>);

impl PrecopiedShmem {
    /// Drops the files that the frozen `tree` lacks, and gives up the objects that no longer fit it.
    pub fn retain(&mut self, tree: &Tree) {
        self.0.retain(|inode, object| {
            let of = tree.files.iter().find(|of| Inode::of(of) == *inode);
            // `kernel.shm_rmid_forced` removes a segment that is not attached.
            let is_gone = matches!(object.shape, Some(Shape::Segment { id, .. }) if pmig_sys::sysv::segment(id).is_err());
            if is_gone || of.and_then(|of| Shape::of(tree, of)) != object.shape {
                object.shape = None;
                object.created.remove();
            }
            of.is_some()
        });
    }

    /// Begins a restore. The objects of an earlier one are not used again.
    pub fn unclaim(&mut self) {
        self.0
            .values_mut()
            .for_each(|object| object.is_claimed = false);
    }

    /// Returns the object of `of`, if it is there. `created` takes over its removal.
    pub(crate) fn claim(&mut self, of: &OpenFile, created: &mut CleanupList) -> Option<&File> {
        let object = self.0.get_mut(&Inode::of(of))?;
        object.shape.take()?;
        object.is_claimed = true;
        created.append(&mut object.created);
        Some(&object.file)
    }

    /// Copies the data of unclaimed files to what `target` returns for them, with its size, and closes all.
    pub fn finish(
        &mut self,
        tree: &Tree,
        target: impl Fn(&OpenFile) -> Option<(File, u64)>,
    ) -> io::Result<()> {
        for (inode, object) in self.0.drain().filter(|(_, object)| !object.is_claimed) {
            let mut same = tree.files.iter().filter(|of| Inode::of(of) == inode);
            // An `O_TMPFILE` file may have got a name, and is then copied like others.
            if !same
                .clone()
                .any(|of| of.is_made() || of.kind() == FileKind::Memfd)
            {
                continue;
            }
            let (to, size) = same.find_map(&target).ok_or(io::ErrorKind::NotFound)?;
            let mut buffer = vec![0; CHUNK as usize];
            for piece in ranges::pieces(&blocks::parts(&object.file, size)?, CHUNK) {
                let bytes = &mut buffer[..(piece.end - piece.start) as usize];
                object.file.read_exact_at(bytes, piece.start)?;
                to.write_all_at(bytes, piece.start)?;
            }
        }
        Ok(())
    }
}

/// Passes the pre-copied object of `of`, if there is one. Returns its fd.
pub(crate) fn precopied(
    restorer: &FileRestorer<'_>,
    of: &OpenFile,
) -> Result<Option<u32>, VesselError> {
    let mut all = restorer.states.get_mut::<PrecopiedShmem>();
    let Some(file) = all.claim(of, &mut restorer.created.borrow_mut()) else {
        return Ok(None);
    };
    let (own_end, mailbox) = make_mailbox(restorer)?;
    let mut numbers = give(restorer, (mailbox.as_fd(), own_end), &[file.as_fd()])?;
    restorer
        .restore_helper
        .call("close a mailbox", libc::SYS_close, args![own_end])?;
    Ok(numbers.pop())
}
