// SPDX-License-Identifier: GPL-2.0
//! An open file description and its path.

use pmig_core::admission::MEMFD;
use pmig_host::paths::is_plain;
use pmig_wire::file::open;
use pmig_wire::file::File;
use pmig_wire::file::FileKind;

/// An open file and its path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenFile {
    /// The fixed part.
    pub file: File,
    /// Its path as seen from the initial root; empty if it has none.
    pub path: Vec<u8>,
}

impl OpenFile {
    /// Returns its kind.
    pub fn kind(&self) -> FileKind {
        FileKind::from_wire(self.file.kind.get()).unwrap_or(FileKind::Other)
    }

    /// Returns its file ID, which is unique within the image.
    pub fn id(&self) -> u32 {
        self.file.id.get()
    }

    /// Returns whether all of these [`open`] bits are set.
    pub fn has(&self, flags: u32) -> bool {
        self.file.flags.get() & flags == flags
    }

    /// Returns whether it is open for writing.
    pub fn is_writable(&self) -> bool {
        self.has(open::WRITE)
    }

    /// Returns whether it was created by `memfd_create`.
    pub fn is_memory_file(&self) -> bool {
        self.kind() == FileKind::Memfd && self.path.starts_with(MEMFD)
    }

    /// Returns whether it is a regular file that was unlinked or never linked, so that its data must be sent.
    pub fn is_deleted(&self) -> bool {
        self.kind() == FileKind::Regular && self.has(open::UNLINKED)
    }

    /// Returns whether the source may offer its data for copying.
    pub fn can_be_offered(&self) -> bool {
        self.kind() == FileKind::Regular
            && !self.has(open::UNLINKED)
            && !self.has(open::TMPFILE)
            && !self.has(open::NO_PATH)
            && is_plain(&self.path)
    }

    /// Returns whether it is a ghost file, which the destination creates from a [`pmig_wire::ghost_files::Contents`].
    pub fn is_made(&self) -> bool {
        self.is_memory_file()
            || self.is_deleted()
            || self.is_unlinked_node()
            || self.kind() == FileKind::Fifo
    }

    /// Returns a key that is equal for all open files of one inode.
    ///
    /// The inode number of a System V segment is its shmid (`newseg()`, ipc/shm.c) and may collide with other shared
    /// memory on the same device, so the key also says whether it is a segment.
    pub fn object(&self) -> (FileKind, u64, u64, bool) {
        let (device, inode) = (self.file.device.get(), self.file.inode.get());
        (self.kind(), device, inode, self.is_segment())
    }

    /// Returns its path for use in messages, or its kind and inode number if it has none.
    pub fn display(&self) -> String {
        if self.path.is_empty() {
            format!("{:?} {}", self.kind(), self.file.inode.get())
        } else {
            String::from_utf8_lossy(&self.path).into_owned()
        }
    }
}
