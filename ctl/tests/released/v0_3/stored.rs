// SPDX-License-Identifier: GPL-2.0
//! Stored files of public types. The agent's unit tests have those of its private ones.

use super::file;
use crate::golden;
use crate::samples::id;
use pmig_files::undo_log::UndoLog;
use pmig_net::trust::Trust;
use pmig_proto::MigrationId;
use std::fs;

#[test]
fn the_seed_of_a_node_keeps_its_bytes() {
    let released = Trust::new(&golden::path(&file("trust")));
    assert_eq!(released.seed().as_deref(), Some("node1:7788"));
    let directory = tempfile::tempdir().expect("a directory");
    let written = Trust::new(directory.path()).set_seed("node1:7788");
    written.expect("written");
    let written = fs::read_to_string(directory.path().join("seed")).expect("read");
    assert_eq!(written, golden::text(&file("trust/seed")));
}

/// It has transient directories, and changes to others.
#[test]
fn the_undo_log_is_read_and_written_with_the_same_keys() {
    assert_undo_log(&file("state/copies"), id(1));
}

/// The log is only loaded and written here, never replayed.
pub(crate) fn assert_undo_log(directory: &str, migration: MigrationId) {
    let copies = golden::copy(directory);
    let log = UndoLog::load(copies.path(), migration).expect("loaded");
    let path = copies.path().join(migration.to_string());
    fs::remove_file(&path).expect("removed");
    log.write().expect("written");
    let written = golden::json(&fs::read_to_string(path).expect("read"));
    golden::assert_json(&format!("{directory}/{migration}"), &written, &[]);
}
