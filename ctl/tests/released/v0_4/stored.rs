// SPDX-License-Identifier: GPL-2.0
//! The journal, undo logs and the cordon.

use super::file;
use crate::golden;
use crate::journal::entries;
use crate::samples::id;
use crate::v0_3::stored::assert_undo_log;
use pmig_agent::cordon::Cordon;
use pmig_agent::journal::Journal;

#[test]
fn a_padded_journal_is_read_and_continued() {
    let (state, entries) = (golden::copy(&file("state")), entries());
    let open = || Journal::open(state.path()).expect("opened");
    assert_eq!(open().entries(), entries[..2]);
    let (migration, entry) = entries[2].clone();
    open().write(migration, entry).expect("written");
    assert_eq!(open().entries(), entries[..3]);
}

/// They have volumes, an attached client, and a user with each kind of privileges.
#[test]
#[ignore = "needs root"]
fn undo_logs_are_read_and_written_with_the_same_keys() {
    for migration in [1, 2, 3].map(id) {
        assert_undo_log(&file("state/copies"), migration);
    }
}

#[test]
fn a_drained_host_stays_drained() {
    let run = golden::copy(&file("run"));
    let cordon = Cordon::of(&run.path().join("agent.sock"));
    assert!(cordon.is_set());
    assert!(cordon.lift().expect("lifted"));
    assert!(!cordon.is_set());
}
