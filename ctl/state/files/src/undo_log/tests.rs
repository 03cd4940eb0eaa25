// SPDX-License-Identifier: GPL-2.0
//! Tests of replaying and discarding an undo log.

use super::*;
use nix::sys::inotify::AddWatchFlags;
use nix::sys::inotify::InitFlags;
use nix::sys::inotify::Inotify;
use nix::sys::signal::Signal;
use nix::sys::wait::waitpid;
use nix::sys::wait::WaitPidFlag;
use nix::sys::wait::WaitStatus;
use nix::unistd::Pid;
use pmig_runtime::podman::container;
use std::fs::DirBuilder;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::fs::MetadataExt;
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
    undo_log.discard_outside_with(|_| ());
    let goes_on = next(WaitPidFlag::WCONTINUED);
    assert_eq!(goes_on, WaitStatus::Continued(pid));
    monitor.kill().expect("killed");
    monitor.wait().expect("ended");
}

/// inotify has no event for `fsync()`, but nothing else opens the directory.
#[test]
fn the_removal_of_a_services_log_is_synced() -> io::Result<()> {
    let directory = tempfile::tempdir()?;
    let mut undo_log = UndoLog::new(directory.path(), MigrationId::from_bytes([7; 16]));
    undo_log.service = Some(("pmig-arrived.service".into(), 0));
    undo_log.write().expect("written");
    let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC)?;
    inotify.add_watch(
        directory.path(),
        AddWatchFlags::IN_DELETE | AddWatchFlags::IN_OPEN,
    )?;
    undo_log.forget();
    let events = Vec::from_iter(inotify.read_events()?.iter().map(|event| event.mask));
    assert_eq!(
        events,
        [
            AddWatchFlags::IN_DELETE,
            AddWatchFlags::IN_OPEN | AddWatchFlags::IN_ISDIR
        ]
    );
    Ok(())
}

#[test]
fn only_a_log_with_a_fence_or_files_on_a_disk_outlives_its_host() -> io::Result<()> {
    let mut undo_log = UndoLog {
        service: Some(("pmig-arrived.service".into(), 0)),
        directories: vec![b"/dev/shm/pmig-missing/inner".to_vec()],
        ..UndoLog::default()
    };
    assert!(!undo_log.outlives_host());
    undo_log.is_suspended = true;
    assert!(undo_log.outlives_host());
    // The next agent may write it again.
    let adopted = UndoLog::from_json(undo_log.to_json()?.as_bytes());
    assert!(adopted.is_ok_and(|adopted| adopted.outlives_host()));
    undo_log.is_suspended = false;
    undo_log.directories.push(b"/etc/pmig-missing".to_vec());
    assert!(undo_log.outlives_host());
    Ok(())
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
            made: Stamp::of_path(&bytes(&root.join(name))).expect("a status"),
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
    scene.undo_log.settle_with(|_| ());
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
    UndoLog::load(&state, all[0])
        .expect("read")
        .discard_with(|_| ());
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
    fs::write(scene.directory.path().join("new"), "theirs").expect("written");
    fs::rename(scene.directory.path().join("new"), path_of(&name)).expect("renamed");
    scene.undo_log.discard_with(|_| ());
    assert_eq!(text(&scene, "1").as_deref(), Some("theirs"));
    assert_eq!(text(&scene, "2"), None);
}

#[test]
fn conflicting_files_are_renamed_aside() {
    let mut scene = scene();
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
    let mut scene = scene();
    for _ in 0..2 {
        placement::place_all(&mut scene.undo_log).expect("placed");
    }
    scene.undo_log.settle_with(|_| ());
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
        let error = placement::place_all(&mut scene.undo_log).expect_err("a failure");
        assert!(error.to_string().contains("last/file"), "{error}");
        scene.undo_log.discard_with(|_| ());
        assert_eq!(text(&scene, "old").as_deref(), Some("old"));
        assert_eq!(text(&scene, "last/file").as_deref(), kept);
        for gone in ["1", "2", "2.old", "3", "made"] {
            assert!(!root.join(gone).exists(), "{gone}");
        }
    }
}

/// Returns the log as the next agent finds it.
fn reloaded(scene: &Fixture) -> UndoLog {
    UndoLog::load(
        &scene.directory.path().join("state"),
        MigrationId::from_bytes([7; 16]),
    )
    .expect("read")
}

/// Returns the names, modes and contents below `root`.
fn listing(root: &Path) -> String {
    let script = "find . -mindepth 1 -name state -prune -o -type d -printf '%p %m\n' -o -exec grep -H . {} + | LC_ALL=C sort";
    let output = Command::new("sh")
        .args(["-c", script])
        .current_dir(root)
        .output();
    String::from_utf8(output.expect("a shell").stdout).expect("text")
}

#[test]
fn a_placement_is_final_only_once_the_log_is_settled() -> io::Result<()> {
    const BEFORE: &str = "./gone 710\n./gone/stale:stale\n./kept 710\n./old:old\n";
    const AFTER: &str = "./kept 700\n./made 700\n./made/fresh:copy 1\n./old:copy 2\n";
    let ends = [
        UndoLog::discard_with,
        UndoLog::discard_outside_with,
        UndoLog::settle_with,
    ];
    for (end, expected) in ends.into_iter().zip([BEFORE, BEFORE, AFTER]) {
        let mut scene = scene();
        let (root, log) = (scene.directory.path(), &mut scene.undo_log);
        for name in ["gone", "kept"] {
            DirBuilder::new().mode(0o710).create(root.join(name))?;
        }
        let (stale, owner) = (bytes(&root.join("gone/stale")), root.metadata()?);
        fs::write(path_of(&stale), "stale")?;
        log.removed
            .extend(Stamp::of_path(&stale)?.map(|stamp| (stale, stamp)));
        log.directory_changes
            .removed
            .insert(bytes(&root.join("gone")));
        log.directory_changes.updated = ["kept", "made"]
            .map(|name| (bytes(&root.join(name)), (0o700, owner.uid(), owner.gid())))
            .into();
        log.directory_changes.remember()?;
        log.write().expect("written");
        placement::place_all(log).expect("placed");
        assert!(!root.join("gone").exists());
        let mut outdated = reloaded(&scene);
        end(&mut reloaded(&scene), |_| ());
        assert_eq!(listing(root), expected);
        outdated.discard_outside_with(|_| ());
        assert_eq!(listing(root), expected);
    }
    Ok(())
}

#[test]
fn a_crash_after_the_backup_is_completed_or_undone() -> io::Result<()> {
    for (is_linked, runs) in [(true, true), (true, false), (false, true), (false, false)] {
        let scene = scene();
        let (root, mut log) = (scene.directory.path(), reloaded(&scene));
        let back_up = if is_linked { fs::hard_link } else { fs::rename };
        back_up(root.join("old"), root.join("2.old"))?;
        if runs {
            placement::place_all(&mut log).expect("placed");
            log.settle_with(|_| ());
        } else {
            log.discard_with(|_| ());
        }
        assert_eq!(
            text(&scene, "old").as_deref(),
            Some(if runs { "copy 2" } else { "old" })
        );
        assert!(!listing(root).contains("./2"));
    }
    Ok(())
}

#[test]
fn a_rollback_keeps_what_others_have_put_there() -> io::Result<()> {
    let mut scene = scene();
    let root = scene.directory.path();
    placement::place_all(&mut scene.undo_log).expect("placed");
    for name in ["made/fresh", "old"] {
        fs::write(root.join(name).with_extension("new"), "theirs")?;
    }
    for name in ["made/fresh", "old"] {
        fs::rename(root.join(name).with_extension("new"), root.join(name))?;
    }
    assert!(placement::place_all(&mut scene.undo_log).is_err());
    scene.undo_log.discard_with(|_| ());
    let found = ["made/fresh", "old", "2.old"].map(|name| text(&scene, name).expect(name));
    assert_eq!(found, ["theirs", "theirs", "old"]);
    let failures = take_failures(&mut scene.undo_log);
    assert!(
        matches!(&failures[..], [text] if text.contains("2.old")),
        "{failures:?}"
    );
    Ok(())
}

#[test]
fn a_restart_policy_that_cannot_be_set_is_reported() {
    // Its count is rejected before the engine is asked, and its init has ended.
    let mut log = UndoLog {
        container: Some(("docker/c0ffee".into(), u32::MAX)),
        restart: "on-failure:many".into(),
        ..UndoLog::default()
    };
    log.settle_with(|_| ());
    let failures = super::take_failures(&mut log);
    assert!(
        matches!(&failures[..], [text] if text.contains("c0ffee") && text.contains("on-failure:many")),
        "{failures:?}"
    );
}

#[test]
fn a_rollback_keeps_writes_to_placed_files_aside() -> io::Result<()> {
    let mut scene = scene();
    let root = scene.directory.path();
    placement::place_all(&mut scene.undo_log).expect("placed");
    fs::write(root.join("made/fresh"), "first write")?;
    fs::write(root.join("old"), "second write")?;
    scene.undo_log.discard_with(|_| ());
    assert_eq!(
        listing(root),
        "./1.other:first write\n./2.other:second write\n./old:old\n"
    );
    assert!(take_failures(&mut scene.undo_log)[1].ends_with("2.other"));
    Ok(())
}

#[test]
fn a_failed_thaw_brings_replaced_files_back() -> io::Result<()> {
    let mut scene = scene();
    let (root, log) = (scene.directory.path(), &mut scene.undo_log);
    let before = root.join("old").metadata()?;
    fs::write(root.join("2"), "the last round")?;
    placement::place_all(log).expect("placed");
    placement::hide_backups(log);
    assert!(!listing(root).contains("./2"));
    log.discard_with(|_| ());
    assert_eq!(listing(root), "./old:old\n");
    let after = root.join("old").metadata()?;
    assert_eq!(
        (after.ino(), after.mode(), after.modified()?),
        (before.ino(), before.mode(), before.modified()?)
    );
    assert!(take_failures(log).is_empty());
    Ok(())
}

#[test]
fn a_hidden_backup_is_dropped_after_the_thaw() {
    let mut scene = scene();
    placement::place_all(&mut scene.undo_log).expect("placed");
    placement::hide_backups(&scene.undo_log);
    assert!(scene.undo_log.is_unsettled());
    placement::confirm(&mut scene.undo_log);
    assert!(!scene.undo_log.is_unsettled());
    assert_eq!(text(&scene, "old").as_deref(), Some("copy 2"));
}

#[test]
fn a_reboot_before_the_thaw_keeps_both_versions() {
    let mut scene = scene();
    placement::place_all(&mut scene.undo_log).expect("placed");
    placement::hide_backups(&scene.undo_log);
    assert_eq!(text(&scene, "2.old"), None);
    let mut log = reloaded(&scene);
    placement::recover(&mut log);
    log.settle_with(|_| ());
    assert_eq!(text(&scene, "old").as_deref(), Some("copy 2"));
    assert_eq!(text(&scene, "2.other").as_deref(), Some("old"));
    assert!(take_failures(&mut log)[0].ends_with("2.other"));
}
