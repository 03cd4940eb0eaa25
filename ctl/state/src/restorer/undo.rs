// SPDX-License-Identifier: GPL-2.0
//! Completes or undoes the changes that an undo log names.

use crate::registry::stage;
use crate::undo_log::UndoLog;
use pmig_runtime::runtime;
use pmig_runtime::runtime::Event;

/// Removes what an earlier agent left behind when it died during a migration.
pub fn clean_up() {
    stage!(UndoRecover).for_each(|run| run());
}

impl UndoLog {
    /// Hands the processes to their supervisor, syncs the renames, and clears the log.
    pub fn settle(&mut self) {
        runtime::notify(Event::Settled, &mut self.runtime_entries());
        stage!(UndoSettle).for_each(|run| run(self));
        self.settle_files();
    }

    /// Like [`UndoLog::discard`], for a caller outside the tree's mount namespace after the processes are gone.
    pub fn discard_outside(&mut self) {
        runtime::notify(Event::Orphaned, &mut self.runtime_entries());
        if self.has_other_root {
            self.entries.clear();
            self.directories.clear();
        }
        self.discard();
    }

    /// Undoes the migration: removes staged files, directories and received addresses, and stops the waiting service.
    pub fn discard(&mut self) {
        stage!(UndoDiscard).for_each(|run| run(self));
        runtime::notify(Event::Discarded, &mut self.runtime_entries());
        self.discard_files();
    }
}
