// SPDX-License-Identifier: GPL-2.0
//! Completes or undoes the changes that an undo log names.

use crate::registry::stage;
use crate::undo_log::files::DirectoryChanges;
use crate::undo_log::UndoLog;
use pmig_runtime::runtime::Event;

/// Removes what an earlier agent left behind when it died during a migration.
pub fn clean_up() {
    stage!(UndoRecover).for_each(|run| run());
}

impl UndoLog {
    /// Hands the processes to their supervisor, syncs the renames, and clears the log.
    pub fn settle(&mut self) {
        self.drop_backups();
        self.notify(Event::Settled);
        stage!(UndoSettle).for_each(|run| run(self));
        self.settle_files();
    }

    /// Like [`UndoLog::discard`], for a caller outside the tree's mount namespace after the processes are gone.
    pub fn discard_outside(&mut self) {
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
        self.discard();
    }

    /// Undoes the migration: puts replaced files back, removes staged files, directories and received addresses, and stops the waiting service.
    pub fn discard(&mut self) {
        stage!(UndoDiscard).for_each(|run| run(self));
        self.notify(Event::Discarded);
        self.discard_files();
    }
}
