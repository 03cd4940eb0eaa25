// SPDX-License-Identifier: GPL-2.0
//! Completes or undoes the changes that an undo log names.

use crate::engine::resource::UndoStage;
use crate::registry::RESOURCES;
use crate::undo_log::UndoLog;
use pmig_runtime::runtime;
use pmig_runtime::runtime::Event;

/// Makes one pass over the resources that cannot fail.
fn run(mut stage: UndoStage<'_>) {
    for resource in RESOURCES {
        if let Err(error) = resource.undo(&mut stage) {
            tracing::error!(%error, "cannot replay an undo log");
        }
    }
}

/// Removes what an earlier agent left behind when it died during a migration.
pub fn clean_up() {
    run(UndoStage::Recover);
}

impl UndoLog {
    /// Hands the processes to their supervisor, syncs the renames, and clears the log.
    pub fn settle(&mut self) {
        runtime::notify(Event::Settled, &mut self.runtime_entries());
        run(UndoStage::Settle(self));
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
        run(UndoStage::Discard(self));
        runtime::notify(Event::Discarded, &mut self.runtime_entries());
        self.discard_files();
    }
}
