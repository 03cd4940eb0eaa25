// SPDX-License-Identifier: GPL-2.0
//! Tests of replaying and discarding an undo log.

use super::*;
use nix::sys::signal::Signal;
use nix::sys::wait::waitpid;
use nix::sys::wait::WaitPidFlag;
use nix::sys::wait::WaitStatus;
use nix::unistd::Pid;
use pmig_runtime::podman::container;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::process::Stdio;

fn bytes(path: &Path) -> Vec<u8> {
    path.as_os_str().as_bytes().to_vec()
}

/// If the agent dies before its decision, conmon must resume unaware and the container must keep running.
#[test]
fn conmon_resumes_after_an_abort() {
    let mut monitor = Command::new("sh");
    let monitor = monitor
        .arg0("conmon")
        .args(["-c", "echo; read line", "", "id"]);
    let monitor = monitor.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut monitor = monitor.spawn().expect("started");
    // Its command line is readable once it runs.
    let output = monitor.stdout.as_mut().expect("an output");
    output.read_exact(&mut [0]).expect("a line");
    let pid = Pid::from_raw(monitor.id() as i32);
    container::hold("id", monitor.id());
    let stopped = WaitStatus::Stopped(pid, Signal::SIGSTOP);
    let next = |what| waitpid(pid, Some(what)).expect("a change");
    assert_eq!(next(WaitPidFlag::WUNTRACED), stopped);
    let mut undo_log = UndoLog {
        left_container: Some(("id".into(), monitor.id())),
        ..UndoLog::default()
    };
    undo_log.discard_outside();
    let goes_on = next(WaitPidFlag::WCONTINUED);
    assert_eq!(goes_on, WaitStatus::Continued(pid));
    monitor.kill().expect("killed");
    monitor.wait().expect("ended");
}

struct Fixture {
    directory: tempfile::TempDir,
    undo_log: UndoLog,
}

/// Stages a new file in a created directory, and a replacement for an existing file.
fn scene() -> Fixture {
    let directory = tempfile::tempdir().expect("a directory");
    let root = directory.path();
    let mut undo_log = UndoLog::new(&root.join("state"), MigrationId::from_bytes([7; 16]));
    fs::create_dir(root.join("made")).expect("made");
    fs::write(root.join("old"), "old").expect("written");
    for (name, path) in [("1", "made/fresh"), ("2", "old")] {
        fs::write(root.join(name), format!("copy {name}")).expect("written");
        let path = bytes(&root.join(path));
        undo_log.entries.push(Entry {
            temporary: bytes(&root.join(name)),
            before: Stamp::of_path(&path).expect("a status"),
            path,
            made: None,
        });
    }
    undo_log.directories.push(bytes(&root.join("made")));
    undo_log.write().expect("written");
    Fixture {
        directory,
        undo_log,
    }
}

fn text(scene: &Fixture, name: &str) -> Option<String> {
    fs::read_to_string(scene.directory.path().join(name)).ok()
}

#[test]
fn placing_copies_is_idempotent() {
    let mut scene = scene();
    scene.undo_log.verify().expect("nobody was here");
    scene.undo_log.place();
    scene.undo_log.place();
    assert_eq!(text(&scene, "made/fresh").as_deref(), Some("copy 1"));
    assert_eq!(text(&scene, "old").as_deref(), Some("copy 2"));
    scene.undo_log.settle();
    let state = scene.directory.path().join("state");
    assert!(UndoLog::all(&state).expect("listed").is_empty());
}

#[test]
fn discard_leaves_no_trace() {
    let scene = scene();
    let state = scene.directory.path().join("state");
    let all = UndoLog::all(&state).expect("listed");
    assert_eq!(all, [MigrationId::from_bytes([7; 16])]);
    // As the next agent would.
    UndoLog::load(&state, all[0]).expect("read").discard();
    assert_eq!(text(&scene, "old").as_deref(), Some("old"));
    for gone in ["1", "2", "made"] {
        assert!(!scene.directory.path().join(gone).exists(), "{gone}");
    }
    assert!(UndoLog::all(&state).expect("listed").is_empty());
}

#[test]
fn discard_keeps_a_replaced_file() {
    let mut scene = scene();
    let name = bytes(&scene.directory.path().join("1"));
    let made = Stamp::of_path(&name).expect("a status");
    scene.undo_log.entries[0].made = made;
    fs::write(scene.directory.path().join("new"), "theirs").expect("written");
    fs::rename(scene.directory.path().join("new"), path_of(&name)).expect("renamed");
    scene.undo_log.discard();
    assert_eq!(text(&scene, "1").as_deref(), Some("theirs"));
    assert_eq!(text(&scene, "2"), None);
}

#[test]
fn conflicting_files_are_renamed_aside() {
    let scene = scene();
    let root = scene.directory.path();
    fs::write(root.join("made/fresh"), "theirs").expect("written");
    fs::write(root.join("old"), "theirs too").expect("written");
    assert!(scene.undo_log.verify().is_err());
    scene.undo_log.place();
    assert_eq!(text(&scene, "made/fresh").as_deref(), Some("copy 1"));
    assert_eq!(text(&scene, "1.other").as_deref(), Some("theirs"));
    assert_eq!(text(&scene, "2.other").as_deref(), Some("theirs too"));
}

#[test]
fn placement_can_be_repeated_and_leaves_no_backup() {
    let scene = scene();
    for _ in 0..2 {
        placement::place_all(&scene.undo_log).expect("placed");
    }
    assert_eq!(text(&scene, "made/fresh").as_deref(), Some("copy 1"));
    assert_eq!(text(&scene, "old").as_deref(), Some("copy 2"));
    assert_eq!(text(&scene, "2.old"), None);
}

#[test]
fn a_file_that_cannot_be_placed_fails_the_thaw_and_restores_the_others() {
    type Fault = fn(&Path) -> io::Result<()>;
    let faults: [(Fault, _); 3] = [
        (|root| fs::remove_dir(root.join("last")), None),
        (|root| fs::remove_file(root.join("3")), None),
        (
            |root| fs::write(root.join("last/file"), "theirs"),
            Some("theirs"),
        ),
    ];
    for (fault, kept) in faults {
        let mut scene = scene();
        let root = scene.directory.path().to_owned();
        fs::create_dir(root.join("last")).expect("made");
        fs::write(root.join("3"), "copy 3").expect("written");
        scene.undo_log.entries.push(Entry {
            temporary: bytes(&root.join("3")),
            path: bytes(&root.join("last/file")),
            before: None,
            made: None,
        });
        fault(&root).expect("a fault");
        let error = placement::place_all(&scene.undo_log).expect_err("a failure");
        assert!(error.to_string().contains("last/file"), "{error}");
        scene.undo_log.discard();
        assert_eq!(text(&scene, "old").as_deref(), Some("old"));
        assert_eq!(text(&scene, "last/file").as_deref(), kept);
        for gone in ["1", "2", "2.old", "3", "made"] {
            assert!(!root.join(gone).exists(), "{gone}");
        }
    }
}
