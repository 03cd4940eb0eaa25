// SPDX-License-Identifier: GPL-2.0
//! The files of every release's checkpoints are extracted, and stay within their directory.

use assert_cmd::Command;
use pmig_agent::checkpoint::saved::Saved;
use pmig_resources::codec::tree::TreeCodec;
use pmig_state::checkpoint::extract::extract;
use pmig_sys::xattr;
use predicates::str::contains;
use serde_json::json;
use serde_json::Value;
use std::ffi::CString;
use std::fs;
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::symlink;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;
use tempfile::tempdir;

fn golden(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/checkpoints")
        .join(name)
}

fn pmigctl(verb: &str, name: &str) -> Command {
    let mut command = Command::cargo_bin("pmigctl").expect("the binary");
    command
        .current_dir(golden(""))
        .args([verb, "--json", "--identity", "v1/key", name]);
    command
}

fn document(command: &mut Command) -> Value {
    serde_json::from_slice(&command.assert().success().get_output().stdout).expect("JSON")
}

fn read(path: PathBuf) -> String {
    fs::read_to_string(path).expect("a file")
}

#[test]
fn the_checkpoints_of_release_0_4_0_open_whole() {
    for name in ["docker", "podman.pmig", "tree.pmig"] {
        let name = format!("0.4.0/{name}");
        let found = document(&mut pmigctl("inspect", &name));
        let wanted: Value =
            serde_json::from_str(&read(golden(&name).with_extension("json"))).expect("JSON");
        for (key, value) in wanted.as_object().expect("an object") {
            assert_eq!(&found[key], value, "{name}: {key}");
        }
    }
    let file = File::open(golden("0.4.0/docker/000001.full.pmig")).expect("a file");
    let saved = Saved::open(vec![file]).expect("opened");
    assert!(saved.tree.to_records() == saved.checkpoint.description.records);
}

#[test]
fn volumes_layers_directories_and_deleted_files_are_extracted() -> anyhow::Result<()> {
    for (name, root, removed) in [
        ("docker", "files", json!(["/removed"])),
        ("docker/000001.full.pmig", "files", json!(["/removed"])),
        ("podman.pmig", "files", json!(["/removed"])),
        ("tree.pmig", "files/srv/job", json!([])),
    ] {
        let top = tempdir()?;
        let out = top.path().join("out");
        let report = document(pmigctl("extract", &format!("0.4.0/{name}")).arg(&out));
        assert_eq!(report["removed"], removed, "{name}");
        assert_eq!(read(out.join(root).join("layer")), "laye");
        let data = out.join(root).join("data");
        assert_eq!(read(data.join("open")), "data");
        assert_eq!(read(data.join("link")), "1\n");
        assert_eq!(read(data.join("sparse")), "\0".repeat(1 << 20) + "end\n");
        assert!(data.join("sparse").metadata()?.blocks() < 1024);
        assert_eq!(data.join("empty").metadata()?.mode(), 0o40750);
        assert_eq!(data.join("later").exists(), name == "docker");
        let closed = data.join("sub/closed");
        let status = closed.metadata()?;
        assert_eq!((status.mode(), status.mtime()), (0o100_750, 1_000_000_000));
        assert_eq!(status.nlink(), 1 + u64::from(name == "tree.pmig"));
        if nix::unistd::geteuid().is_root() {
            assert_eq!((status.uid(), status.gid()), (7, 8));
        }
        let value = xattr::value(&CString::new(closed.as_os_str().as_bytes())?, c"user.key")?;
        assert_eq!(value.as_deref(), Some(&b"value"[..]));
        let deleted = fs::read_dir(out.join("deleted"))?.flatten();
        assert_eq!(
            Vec::from_iter(deleted.map(|entry| read(entry.path()))),
            ["ghos"]
        );
    }
    Ok(())
}

#[test]
fn the_first_release_is_extracted_and_nothing_is_overwritten() -> anyhow::Result<()> {
    let top = tempdir()?;
    let [out, link, missing] = ["out", "link", "missing"].map(|name| top.path().join(name));
    let stream = fs::read(golden("v1/series/000001.full.pmig"))?;
    document(pmigctl("extract", "-").arg(&out).write_stdin(stream));
    symlink(&missing, &link)?;
    for taken in [&out, &link] {
        pmigctl("extract", "v1/series")
            .arg(taken)
            .assert()
            .failure()
            .stdout(contains("name a new directory"));
    }
    assert_eq!(read(out.join("files/srv/job/log")), "first\n");
    document(pmigctl("extract", "v1/series").arg(&missing));
    assert_eq!(read(missing.join("files/srv/job/log")), "first\nsecond\n");
    Ok(())
}

#[test]
fn no_path_in_a_checkpoint_leads_out_of_the_directory() -> anyhow::Result<()> {
    let top = tempdir()?;
    let (out, other) = (top.path().join("out"), top.path().join("other"));
    fs::write(&other, "other")?;
    let modes = || [top.path(), &other].map(|path| path.metadata().expect("a file").mode());
    let before = modes();
    let mut saved = Saved::open(vec![File::open(golden("0.4.0/tree.pmig"))?])?;
    let added = [
        (libc::S_IFLNK, "/up", "../.."),
        (libc::S_IFDIR, "/../../new", ""),
        (libc::S_IFDIR, "/up/new", ""),
        (libc::S_IFDIR, "/up/.", ""),
        (libc::S_IFDIR, "/up//", ""),
        (libc::S_IFREG, "/up/other", "/srv/job/layer"),
        (libc::S_IFREG, "/by-dots", "/../../other"),
        (libc::S_IFREG, "/by-symlink", "/up/other"),
    ];
    for (kind, path, target) in added {
        let mut node = saved.tree.copied.nodes[0].clone();
        node.node.mode.set(kind | 0o777);
        (node.path, node.target) = (path.into(), target.into());
        saved.tree.copied.nodes.push(node);
    }
    let result = extract(&saved.checkpoint, &saved.tree, &out)?;
    assert_eq!(result.failed.len(), added.len() - 1, "{result:?}");
    assert_eq!((fs::read_dir(&top)?.count(), modes()), (2, before));
    assert_eq!(other.metadata()?.nlink(), 1);
    assert_eq!(read(other), "other");
    assert_eq!(read(out.join("files/srv/job/layer")), "laye");
    Ok(())
}
