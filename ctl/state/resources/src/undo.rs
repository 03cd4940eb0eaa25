// SPDX-License-Identifier: GPL-2.0
//! Completes or undoes the changes that an undo log names.

use crate::registry::stage;
use pmig_files::undo_log::UndoLog;

/// Removes what an earlier agent left behind when it died during a migration.
pub fn clean_up() {
    stage!(UndoRecover).for_each(|run| run());
}

/// Hands the processes to their supervisor, syncs the renames, and clears the log.
pub fn settle(log: &mut UndoLog) {
    log.settle_with(|log| stage!(UndoSettle).for_each(|run| run(log)));
}

/// Undoes the migration.
pub fn discard(log: &mut UndoLog) {
    log.discard_with(discard_resources);
}

/// Like [`discard`], for a caller outside the tree's mount namespace after the processes are gone.
pub fn discard_outside(log: &mut UndoLog) {
    log.discard_outside_with(discard_resources);
}

fn discard_resources(log: &mut UndoLog) {
    stage!(UndoDiscard).for_each(|run| run(log));
}
