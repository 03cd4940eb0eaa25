// SPDX-License-Identifier: GPL-2.0
//! Completes or undoes the changes that a log names. The caller's function `resources` does the part of the resources.

use crate::undo_log::files::DirectoryChanges;
use crate::undo_log::UndoLog;
use pmig_runtime::runtime::Event;

impl UndoLog {
    /// Hands the processes to their supervisor, syncs the renames, and clears the log.
    pub fn settle_with(&mut self, resources: fn(&mut Self)) {
        self.drop_backups();
        self.notify(Event::Settled);
        resources(self);
        self.settle_files();
    }

    /// Like [`UndoLog::discard_with`], for a caller outside the tree's mount namespace after the processes are gone.
    pub fn discard_outside_with(&mut self, resources: fn(&mut Self)) {
        self.notify(Event::Orphaned);
        // A log that has outlasted its removal, or its journal entry, must not take the files of a job that has run.
        if self.has_other_root || !self.is_unsettled() {
            self.entries.retain(|entry| entry.temporary == entry.path);
            self.directory_changes = DirectoryChanges::default();
        }
        if self.has_other_root {
            self.entries.clear();
            self.directories.clear();
        }
        self.discard_with(resources);
    }

    /// Undoes the migration: puts replaced files back, removes staged files, directories and received addresses, and stops the waiting service.
    pub fn discard_with(&mut self, resources: fn(&mut Self)) {
        resources(self);
        self.notify(Event::Discarded);
        self.discard_files();
    }
}
