// SPDX-License-Identifier: GPL-2.0
//! The files of which the destination may get private copies.

use pmig_wire::filesync::Installed;
use pmig_wire::filesync::INSTALLED_DELETED;
use std::collections::BTreeMap;
use std::fs::File;
use std::sync::Arc;

/// The marked files of a tree.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct InstalledFiles {
    /// Whether the capture marks any. Set by the source.
    pub is_enabled: bool,
    /// Sorted by file ID.
    pub marked: Vec<Installed>,
    /// Those that get a copy, by file ID, and the copy once it exists. Set by the destination.
    pub selected: BTreeMap<u32, Option<Arc<PrivateCopy>>>,
}

/// A complete copy, open for reading.
#[derive(Debug)]
pub struct PrivateCopy(pub File);

impl PartialEq for PrivateCopy {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for PrivateCopy {}

impl InstalledFiles {
    pub fn mark(&self, id: u32) -> Option<&Installed> {
        self.marked.get(
            self.marked
                .binary_search_by_key(&id, |one| one.file.get())
                .ok()?,
        )
    }

    pub fn is_deleted(&self, id: u32) -> bool {
        self.mark(id)
            .is_some_and(|one| one.flags == INSTALLED_DELETED)
    }

    /// Returns whether the file is not opened by its path.
    pub fn is_selected(&self, id: u32) -> bool {
        self.selected.contains_key(&id)
    }
}
