// SPDX-License-Identifier: GPL-2.0
//! The data queued in pipes and FIFOs.

/// A chunk of the data queued in a pipe; one packet if the pipe is in packet mode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PipeBytes {
    /// Inode number of the pipe, as in [`pmig_wire::file::File::inode`].
    pub inode: u64,
    /// The bytes.
    pub bytes: Vec<u8>,
}

/// A chunk of the data queued in a FIFO.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FifoBytes {
    /// ID of the open file that the FIFO's [`pmig_wire::ghost_files::Contents`] names.
    pub file: u32,
    /// The bytes.
    pub bytes: Vec<u8>,
}
