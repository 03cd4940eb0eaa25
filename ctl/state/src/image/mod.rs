// SPDX-License-Identifier: GPL-2.0
//! The process image: owned values that are decoded from and encoded to a record stream.
//!
//! A [`Tree`] holds what the module exported of the processes that migrate together. It is decoded and validated once:
//! every reference resolves, counts are bounded, mappings are sorted and disjoint. Later code relies on that and never
//! parses a peer's bytes again.

pub mod capture_mode;
pub mod error;
pub mod file;
pub mod limits;
pub mod process;
pub mod ranges;
pub mod thread;
pub mod tree;

use pmig_wire::event::FanotifyMark;
use pmig_wire::event::InotifyWatch;
use pmig_wire::terminal::TerminalData;

/// A chunk of the data queued in a pipe; one packet if the pipe is in packet mode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PipeBytes {
    /// Inode number of the pipe, as in [`File::inode`].
    pub inode: u64,
    /// The bytes.
    pub bytes: Vec<u8>,
}

/// A chunk of the data queued in a FIFO.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FifoBytes {
    /// ID of the [`File`] that the FIFO's [`pmig_wire::contents::Contents`] names.
    pub file: u32,
    /// The bytes.
    pub bytes: Vec<u8>,
}

/// A chunk of the data queued in a pty pair.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TerminalBytes {
    /// The pair, and the kind of data.
    pub data: TerminalData,
    /// The bytes.
    pub bytes: Vec<u8>,
}

/// A watch of an inotify instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Watch {
    /// The fixed part.
    pub watch: InotifyWatch,
    /// The watched path as seen from the initial root.
    pub path: Vec<u8>,
}

/// A mark of a fanotify group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mark {
    /// The fixed part.
    pub mark: FanotifyMark,
    /// The marked path as seen from the initial root.
    pub path: Vec<u8>,
}
