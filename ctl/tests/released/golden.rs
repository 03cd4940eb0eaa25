// SPDX-License-Identifier: GPL-2.0
//! Reads the golden files and compares with them.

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

/// Asserts that `now` covers the document in the file `name`, as [`assert_covers`] does.
pub(crate) fn assert_json(name: &str, now: &Value, variable: &[&str]) {
    assert_covers(name, now, &json(&text(name)), variable);
}

/// Asserts that `now` has every key of `released` with the same value; it may have more keys. The values of the keys in
/// `variable` depend on the host or are prose, so only their shape must match.
pub(crate) fn assert_covers(at: &str, now: &Value, released: &Value, variable: &[&str]) {
    match (now, released) {
        (Value::Object(now), Value::Object(released)) => {
            for (key, released) in released {
                let at = format!("{at}.{key}");
                let now = now.get(key).unwrap_or_else(|| panic!("{at} is missing"));
                match variable.contains(&key.as_str()) {
                    true => assert_shape(&at, now, released),
                    false => assert_covers(&at, now, released, variable),
                }
            }
        }
        (Value::Array(now), Value::Array(released)) => {
            assert_eq!(now.len(), released.len(), "{at}");
            for (index, (now, released)) in now.iter().zip(released).enumerate() {
                assert_covers(&format!("{at}[{index}]"), now, released, variable);
            }
        }
        _ => assert_eq!(now, released, "{at}"),
    }
}

/// Asserts that keys and JSON types match. The first element of a released array stands for all.
fn assert_shape(at: &str, now: &Value, released: &Value) {
    match (now, released) {
        (Value::Object(now), Value::Object(released)) => {
            for (key, released) in released {
                let at = format!("{at}.{key}");
                let now = now.get(key).unwrap_or_else(|| panic!("{at} is missing"));
                assert_shape(&at, now, released);
            }
        }
        (Value::Array(now), Value::Array(released)) => {
            assert!(!now.is_empty(), "{at} is empty");
            for element in now {
                assert_shape(at, element, &released[0]);
            }
        }
        _ => assert_eq!(
            std::mem::discriminant(now),
            std::mem::discriminant(released),
            "{at}: {now} instead of {released}"
        ),
    }
}
