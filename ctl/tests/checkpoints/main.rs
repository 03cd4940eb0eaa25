// SPDX-License-Identifier: GPL-2.0
//! Every released version of the checkpoint format opens, whole.
//!
//! The first release of a version wrote its directory, from a shell with a child, a log and a deleted file. Never regenerate
//! one. The key is public test data.

mod extract;

use assert_cmd::Command;
use pmig_agent::checkpoint::saved::Saved;
use pmig_checkpoint::format::Object;
use pmig_checkpoint::series;
use predicates::str::contains;
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::path::PathBuf;

fn v1(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/checkpoints/v1")
        .join(name)
}

fn inspect() -> Command {
    let mut command = Command::cargo_bin("pmigctl").expect("the binary");
    command.current_dir(v1("")).arg("inspect");
    command
}

#[test]
fn version_1_is_inspected_as_it_was() {
    for (path, document) in [
        ("series", "series.json"),
        ("encrypted.pmig", "encrypted.json"),
    ] {
        let told = inspect()
            .args(["--json", "--identity", "key", path])
            .assert()
            .success();
        let parse = |bytes: &[u8]| serde_json::from_slice::<Value>(bytes).expect("JSON");
        let (found, wanted) = (
            parse(&told.get_output().stdout),
            parse(&fs::read(v1(document)).expect("read")),
        );
        for (key, value) in wanted.as_object().expect("an object") {
            assert_eq!(&found[key], value, "{key}");
        }
    }
    inspect()
        .arg("series")
        .assert()
        .success()
        .stdout(contains("└─ /bin/sleep 2000"));
}

#[test]
fn each_checkpoint_of_version_1_has_its_own_log() {
    let log = |member| {
        let Saved { checkpoint, .. } =
            Saved::open(series::open_chain(&v1("series"), member).expect("files")).expect("opened");
        let object = Object::file(b"/srv/job/log");
        checkpoint
            .read(object, &checkpoint.extents(object)[0])
            .expect("read")
    };
    let logs: Vec<_> = series::list(&v1("series"))
        .expect("listed")
        .into_iter()
        .map(log)
        .collect();
    assert_eq!(logs, [&b"first\n"[..], b"first\nsecond\n"]);
}

#[test]
fn a_newer_version_and_a_lone_increment_are_refused_by_name() {
    let read = |name| fs::read(v1("series").join(name)).expect("read");
    let mut newer = read("000001.full.pmig");
    newer[8] = 2;
    for (bytes, text) in [
        (newer, "[checkpoint-version]"),
        (read("000002.inc.pmig"), "the one before it is missing"),
    ] {
        inspect()
            .arg("-")
            .write_stdin(bytes)
            .assert()
            .code(1)
            .stderr(contains(text));
    }
}
