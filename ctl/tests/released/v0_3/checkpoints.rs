// SPDX-License-Identifier: GPL-2.0
//! Checkpoints of a shell with a child, a log, a deleted file, and a pipe to the outside.

use super::file;
use crate::golden;
use crate::verbs::Host;
use crate::verbs::PROSE;
use pmig_agent::checkpoint::saved::Saved;
use pmig_checkpoint::encryption;
use pmig_checkpoint::format::Object;
use pmig_checkpoint::series;
use serde_json::json;
use std::fs::File;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

fn path(name: &str) -> PathBuf {
    golden::path(&file("checkpoints")).join(name)
}

/// Returns each checkpoint with its name, in the order in which they were taken.
fn all() -> Vec<(String, Saved)> {
    let open = |name| File::open(path(name)).expect(name);
    let mut decrypted = tempfile::tempfile().expect("a file");
    encryption::decrypt(&open("encrypted.pmig"), &mut decrypted, &[path("key")]).expect("read");
    let mut chains = vec![
        ("plain.pmig".to_owned(), vec![open("plain.pmig")]),
        ("encrypted.pmig".to_owned(), vec![decrypted]),
    ];
    for member in series::list(&path("series")).expect("listed") {
        let chain = series::open_chain(&path("series"), member).expect("files");
        chains.push((member.name(), chain));
    }
    let open = |(name, chain)| (name, Saved::open(chain).expect("opened"));
    chains.into_iter().map(open).collect()
}

#[test]
fn they_are_inspected_as_they_were() {
    let host = Host::new();
    symlink(path(""), host.state.path().join("saved")).expect("linked");
    for (name, arguments) in [
        ("plain", "saved/plain.pmig"),
        ("encrypted", "--identity saved/key saved/encrypted.pmig"),
        ("series", "saved/series"),
        ("older", "saved/series/000002.inc.pmig"),
        ("no-key", "saved/encrypted.pmig"),
        ("no-checkpoint", "saved/key"),
    ] {
        let golden = file(&format!("verbs/inspect-{name}.json"));
        host.check_file(&golden, &format!("inspect {arguments}"), &PROSE);
    }
}

#[test]
fn every_byte_of_memory_and_files_is_read() {
    let (mut lines, mut logs) = (Vec::new(), Vec::new());
    for (name, Saved { checkpoint, .. }) in all() {
        for (index, (object, ranges)) in checkpoint.description.extents.iter().enumerate() {
            let parts = ranges.iter().map(|range| checkpoint.read(*object, range));
            let bytes = parts.collect::<Result<Vec<_>, _>>().expect("read").concat();
            let checksum = crc32c::crc32c(&bytes);
            lines.push(format!("{name} {index} {checksum:08x} {ranges:x?}"));
            if *object == Object::file(b"/srv/job/log") {
                logs.push(String::from_utf8(bytes).expect("UTF-8"));
            }
        }
    }
    assert_eq!(logs, ["1\n", "1\n", "1\n", "1\n2\n", "1\n2\n3\n"]);
    golden::assert_lines(&file("checkpoints/extents.txt"), &lines);
}

const CAPABILITIES: [&str; 6] = [
    "relay",
    "copies_directories",
    "has_homefs",
    "has_view",
    "stages_memory",
    "takes_private_copies",
];

#[test]
fn their_summaries_are_read_whole() {
    for (name, saved) in all() {
        let released = serde_json::from_slice(&saved.checkpoint.description.summary);
        let mut released: serde_json::Value = released.expect("JSON");
        // These told peers what the agent could do, and say nothing about a checkpoint.
        let host = released["host"].as_object_mut().expect("facts");
        host.retain(|key, _| !key.starts_with("knows_") && !CAPABILITIES.contains(&key.as_str()));
        golden::assert_covers(&name, &json!(saved.summary), &released, &[]);
        assert_eq!(saved.summary.release, "0.3.0");
    }
}
