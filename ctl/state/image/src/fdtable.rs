// SPDX-License-Identifier: GPL-2.0
//! File descriptor tables, `fs_struct`s and `SEM_UNDO` lists that threads do not share with their process.
//!
//! Most processes have one of each. A thread may have its own, or share that of another process.

use pmig_wire::file::Descriptor;
use pmig_wire::file::FileLock;
use pmig_wire::thread::Apart;

/// A thread that does not share its `files_struct`, `fs_struct` or `SEM_UNDO` list with its process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnsharedThread {
    /// The owners of the structures that it uses instead.
    pub apart: Apart,
    /// The descriptors of its own table, in ascending order; empty if an earlier thread shares the table.
    pub descriptors: Vec<Descriptor>,
    /// File locks owned by its own table.
    pub locks: Vec<FileLock>,
}

impl UnsharedThread {
    /// Returns whether this is the first thread that uses its `fs_struct`.
    pub fn has_own_directories(&self) -> bool {
        self.apart.directories == self.apart.tid
    }

    /// Returns whether this is the first thread that uses its file descriptor table.
    pub(crate) fn has_own_descriptors(&self) -> bool {
        self.apart.descriptors == self.apart.tid
    }
}

/// A file descriptor table (`files_struct`).
#[derive(Debug, Clone, Copy)]
pub struct FdTableView<'a> {
    /// TID of the first thread that uses it; 0 for the table of the process.
    pub tid: u32,
    /// TID of a thread that uses it, on the host where it was captured.
    pub host_tid: u32,
    /// Its descriptors, in ascending order.
    pub descriptors: &'a [Descriptor],
    /// File locks that it owns.
    pub locks: &'a [FileLock],
}

/// A file descriptor and the task that holds it.
#[derive(Debug, Clone, Copy)]
pub struct Holder<'a> {
    /// Index of the process in the tree.
    pub place: usize,
    /// As [`FdTableView::tid`].
    pub tid: u32,
    /// TID of a thread that holds it, on the host where it was captured.
    pub host_tid: u32,
    /// The descriptor.
    pub descriptor: &'a Descriptor,
}

impl Holder<'_> {
    /// Returns the fd.
    pub fn fd(&self) -> u32 {
        self.descriptor.fd.get()
    }

    /// Returns `(host_tid, fd)`, which identifies the descriptor to the kernel.
    pub fn name(&self) -> (u32, u32) {
        (self.host_tid, self.fd())
    }
}

/// Working directory, root directory and umask (`fs_struct`).
#[derive(Debug, Clone, Copy)]
pub struct FsContext {
    /// TID of the first thread that uses it; 0 for that of the process.
    pub tid: u32,
    /// TID of a thread that uses it, on the host where it was captured.
    pub host_tid: u32,
    /// File ID of the working directory.
    pub working: u32,
    /// File ID of the root directory.
    pub root: u32,
    /// As `umask(2)`.
    pub umask: u32,
}
