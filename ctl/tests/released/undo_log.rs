// SPDX-License-Identifier: GPL-2.0
//! The undo log in `copies/`. It is only loaded and written here, never replayed.

use crate::golden;
use crate::samples::id;
use pmig_files::undo_log::UndoLog;
use std::fs;

#[test]
fn it_is_read_and_written_with_the_same_keys() {
    let copies = golden::copy("state/copies");
    assert_eq!(UndoLog::all(copies.path()).expect("listed"), [id(1)]);
    let log = UndoLog::load(copies.path(), id(1)).expect("loaded");
    assert_eq!(log.remnants[0].path, b"/s");
    assert_eq!(log.arriving[0].address.to_string(), "192.0.2.1");
    assert_eq!(log.leaving[0].address.to_string(), "2001:db8::1");
    assert_eq!(log.translations[0].outside.to_string(), "198.51.100.3:3");
    assert_eq!(
        (log.plugs[0].macvlan, log.plugs[0].master),
        (Some(4), Some(6))
    );
    assert_eq!(log.unplugged[0].end, b"v1");
    assert!(log.has_other_root);
    assert_eq!(log.service, Some(("in.service".into(), 51)));
    assert_eq!(log.departs, Some(("out.service".into(), 52)));
    assert_eq!(log.scope.as_ref().expect("a scope").0, "a.scope");
    assert_eq!(log.container, Some(("c0ffee".into(), 53)));
    assert_eq!(log.restart, "always");
    assert_eq!(log.left_container, Some(("decade".into(), 54)));

    // No value in the file is a default, so the round trip also shows that the private fields were read.
    let path = copies.path().join(id(1).to_string());
    fs::remove_file(&path).expect("removed");
    log.write().expect("written");
    let written = golden::json(&fs::read_to_string(path).expect("read"));
    let name = format!("state/copies/{}", id(1));
    golden::assert_covers(&name, &written, &golden::json(&golden::text(&name)), &[]);
    assert_eq!(written["schema"], 1);
}

#[test]
fn a_newer_schema_is_refused() {
    let copies = tempfile::tempdir().expect("a directory");
    let path = copies.path().join(id(1).to_string());
    let newer = r#"{"entries":"in another form","schema":2}"#;
    fs::write(&path, newer).expect("written");
    let error = UndoLog::load(copies.path(), id(1)).expect_err("refused");
    let error = error.to_string();
    assert!(error.contains("schema 2"), "{error}");
    assert!(error.contains(&path.display().to_string()), "{error}");
    assert_eq!(fs::read_to_string(path).expect("read"), newer);
}
