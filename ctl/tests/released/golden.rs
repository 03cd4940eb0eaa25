// SPDX-License-Identifier: GPL-2.0
//! Reads the golden files and compares with them.

pub(crate) use crate::covers::assert_covers;
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::path::PathBuf;
use tempfile::TempDir;

pub(crate) fn path(name: &str) -> PathBuf {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package.join("tests/released/golden").join(name)
}

pub(crate) fn text(name: &str) -> String {
    fs::read_to_string(path(name)).expect(name)
}

pub(crate) fn json(text: &str) -> Value {
    serde_json::from_str(text).expect(text)
}

/// Returns a scratch copy of a directory, because opening some files rewrites them.
pub(crate) fn copy(name: &str) -> TempDir {
    fn copy_to(from: &Path, to: &Path) {
        fs::create_dir_all(to).expect("a directory");
        for entry in fs::read_dir(from).expect("a directory") {
            let entry = entry.expect("an entry");
            let (from, to) = (entry.path(), to.join(entry.file_name()));
            match from.is_dir() {
                true => copy_to(&from, &to),
                false => fs::write(to, fs::read(from).expect("read")).expect("written"),
            }
        }
    }
    let scratch = tempfile::tempdir().expect("a directory");
    copy_to(&path(name), scratch.path());
    scratch
}

/// Asserts that `lines` are those of the file `name`.
pub(crate) fn assert_lines(name: &str, lines: &[String]) {
    let released = text(name);
    for (line, released) in lines.iter().zip(released.lines()) {
        assert_eq!(line, released, "{name}");
    }
    assert_eq!(lines.len(), released.lines().count(), "{name}");
}

/// Asserts that `lines` include all those of the file `name`.
pub(crate) fn assert_includes(name: &str, lines: &[String]) {
    for released in text(name).lines() {
        let is_kept = lines.iter().any(|line| line == released);
        assert!(is_kept, "{name}: {released} is missing");
    }
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    let digits: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    digits.concat()
}

/// Asserts that `now` covers the document in the file `name`, as [`assert_covers`] does.
pub(crate) fn assert_json(name: &str, now: &Value, variable: &[&str]) {
    assert_covers(name, now, &json(&text(name)), variable);
}
