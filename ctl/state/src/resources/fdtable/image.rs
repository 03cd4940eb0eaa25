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
    pub(crate) descriptors: Vec<Descriptor>,
    /// File locks owned by its own table.
    pub(crate) locks: Vec<FileLock>,
}

impl UnsharedThread {
    /// Returns whether this is the first thread that uses its `fs_struct`.
    pub(crate) fn has_own_directories(&self) -> bool {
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
    pub(crate) tid: u32,
    /// TID of a thread that uses it, on the host where it was captured.
    pub host_tid: u32,
    /// Its descriptors, in ascending order.
    pub(crate) descriptors: &'a [Descriptor],
    /// File locks that it owns.
    pub(crate) locks: &'a [FileLock],
}

/// A file descriptor and the task that holds it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Holder<'a> {
    /// Index of the process in the tree.
    pub(crate) place: usize,
    /// As [`FdTableView::tid`].
    pub(crate) tid: u32,
    /// TID of a thread that holds it, on the host where it was captured.
    pub(crate) host_tid: u32,
    /// The descriptor.
    pub(crate) descriptor: &'a Descriptor,
}

impl Holder<'_> {
    /// Returns the fd.
    pub(crate) fn fd(&self) -> u32 {
        self.descriptor.fd.get()
    }

    /// Returns `(host_tid, fd)`, which identifies the descriptor to the kernel.
    pub(crate) fn name(&self) -> (u32, u32) {
        (self.host_tid, self.fd())
    }
}

/// Working directory, root directory and umask (`fs_struct`).
#[derive(Debug, Clone, Copy)]
pub struct FsContext {
    /// TID of the first thread that uses it; 0 for that of the process.
    pub(crate) tid: u32,
    /// TID of a thread that uses it, on the host where it was captured.
    pub host_tid: u32,
    /// File ID of the working directory.
    pub(crate) working: u32,
    /// File ID of the root directory.
    pub root: u32,
    /// As `umask(2)`.
    pub(crate) umask: u32,
}
