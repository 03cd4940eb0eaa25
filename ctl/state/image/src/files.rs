// SPDX-License-Identifier: GPL-2.0
//! State of open files beyond their `File` records: the unlinked names by which they were opened, locks without a file
//! descriptor, unread `seq_file` text.

use crate::file::OpenFile;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;

/// The buffered text that a reader of a `seq_file` gets next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnreadText {
    /// The text; empty in a survey.
    pub bytes: Vec<u8>,
    /// Whether the file ends after it.
    pub is_complete: bool,
}

impl OpenFile {
    /// Returns whether it is a removed directory or an unlinked FIFO.
    pub fn is_unlinked_node(&self) -> bool {
        matches!(self.kind(), FileKind::Directory | FileKind::Fifo) && self.has(open::UNLINKED)
    }
}
