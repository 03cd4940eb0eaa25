// SPDX-License-Identifier: GPL-2.0
//! The fences of release 0.17.0, and its checkpoints with data.

use crate::golden;
use assert_cmd::Command;
use pmig_runtime::systemd::fence::Fence;
use pmig_runtime::systemd::fence::Fenced;
use std::fs;
use std::io;

const CHECKPOINT: &str = "../golden-0.17.0/checkpoints/service.pmig";

fn pmigctl(verb: &str) -> Command {
    let mut command = Command::cargo_bin("pmigctl").expect("the binary");
    command.args([verb, "--json"]).arg(golden::path(CHECKPOINT));
    command
}

#[test]
fn a_fence_says_why_it_is_closed_and_is_removed_whole() -> io::Result<()> {
    let root = golden::copy("../golden-0.17.0/fences");
    for (unit, reason) in [
        ("redis-server.service", Fenced::Away),
        ("saved.service", Fenced::Arriving),
    ] {
        let fence = Fence::new(root.path(), unit)?;
        assert_eq!(fence.state()?, Some(reason));
        fence.remove()?;
        assert_eq!(fence.state()?, None);
    }
    assert_eq!(fs::read_dir(root.path())?.count(), 0);
    Ok(())
}

#[test]
fn a_checkpoint_with_data_opens_whole() -> io::Result<()> {
    let inspected = pmigctl("inspect").assert().success();
    let document = serde_json::from_slice(&inspected.get_output().stdout)?;
    golden::assert_json("../golden-0.17.0/checkpoints/service.json", &document, &[]);
    let top = tempfile::tempdir()?;
    pmigctl("extract")
        .arg(top.path().join("out"))
        .assert()
        .success();
    for (name, text) in [
        ("closed", "closed\n"),
        ("data/open", "data"),
        ("layer", "laye"),
    ] {
        assert_eq!(
            fs::read_to_string(top.path().join("out/files/var/lib/saved").join(name))?,
            text
        );
    }
    Ok(())
}
