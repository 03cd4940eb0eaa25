// SPDX-License-Identifier: GPL-2.0
//! Each test describes files of its own process, and then changes them to what a destination would have.

use crate::restorer::testing;
use pmig_files::digests;
use pmig_files::manifest;
use pmig_host::workload::DataItem;
use pmig_host::workload::Workload;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::capture_mode::CaptureMode::Frozen;
use pmig_image::capture_mode::CaptureMode::Running;
use pmig_image::file_rules::fingerprint;
use pmig_image::file_rules::rule;
use pmig_image::file_rules::FileRules;
use pmig_image::file_rules::Rule;
use pmig_image::mounts::MountPoint;
use pmig_image::tree::Tree;
use pmig_proto::CopyMode;
use pmig_resources::codec::tree::TreeCodec;
use pmig_resources::engine::resource::Leftover;
use pmig_resources::file_rules::capture;
use pmig_resources::file_rules::create;
use pmig_resources::file_rules::listing;
use pmig_resources::file_rules::runtime_files;
use pmig_resources::file_rules::shared_memory;
use pmig_resources::host_check;
use pmig_vessels::spawn_options::SpawnOptions;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use pmig_wire::ghost_files::CONTENTS_UNTRACED;
use pmig_wire::mount::MountSource;
use std::fs;
use std::fs::File;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::chown;
use std::os::unix::fs::MetadataExt;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

type TestResult<T = ()> = Result<T, Box<dyn std::error::Error>>;

fn workload(pid: u32, data: &[&Path]) -> Tree {
    let item = |path: &&Path| DataItem {
        path: path.into(),
        seen_at: vec![path.into()],
        ..DataItem::default()
    };
    let mut tree = pmig_fixtures::image(pid);
    let items = data.iter().map(item).collect();
    tree.workload = Some(Workload {
        items,
        ..Workload::default()
    });
    tree
}

fn hold(tree: &mut Tree, kind: FileKind, path: &Path, flags: u32) -> TestResult<File> {
    let file = File::open(path)?;
    let id = pmig_fixtures::add_file(tree, kind, path, flags);
    pmig_fixtures::add_descriptor(&mut tree.processes[0], file.as_raw_fd() as u32, id, 0);
    Ok(file)
}

fn refusals(tree: &Tree, mode: CaptureMode, survey: Option<&Tree>) -> Vec<String> {
    let found = survey.map_or_else(
        || host_check::check(tree, mode, 0),
        |survey| host_check::check_again(tree, survey, 0),
    );
    let codes = found.into_iter().map(|finding| finding.code.to_string());
    codes
        .filter(|code| code.starts_with("file-") || code.starts_with("data-"))
        .collect()
}

/// Describes a workload that has written `text` to `path`, and sees the host's logs at `logs`.
fn logger(logs: &Path, path: &Path, text: &str, flags: u32) -> TestResult<Tree> {
    fs::write(path, text)?;
    let mut tree = workload(pmig_fixtures::free_pid(1), &[]);
    let id = pmig_fixtures::add_file(&mut tree, FileKind::Regular, path, open::WRITE | flags);
    pmig_fixtures::add_descriptor(&mut tree.processes[0], 3, id, 0);
    tree.files[0].file.position.set(text.len() as u64);
    tree.mounts.push(MountPoint {
        source: MountSource::Bind,
        flags: 0,
        path: logs.as_os_str().as_bytes().to_vec(),
        from: b"/var/log".to_vec(),
    });
    capture::describe(&mut tree, Frozen)?;
    tree.mounts.clear();
    manifest::describe(&mut tree, CopyMode::Replace, Running)?;
    assert!(tree.contents.is_empty());
    Ok(Tree::from_records(&tree.to_records())?)
}

fn restore_and_log(tree: &Tree) -> TestResult {
    assert_eq!(refusals(tree, Frozen, None), [""; 0]);
    let mut vessel = testing::vessel(tree, &SpawnOptions::default());
    vessel.build(tree)?;
    vessel.copy(3).write_all(b"moved\n")?;
    vessel.kill();
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_service_appends_to_the_log_of_the_destination() -> TestResult {
    let logs = pmig_fixtures::directory();
    let path = logs.path().join("log");
    for flags in [0, open::APPEND, open::APPEND | open::READ] {
        let tree = logger(logs.path(), &path, "source\n", flags)?;
        fs::write(&path, "destination\n")?;
        restore_and_log(&tree)?;
        assert_eq!(fs::read_to_string(&path)?, "destination\nmoved\n");
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_missing_log_is_created_as_on_the_source() -> TestResult {
    let logs = pmig_fixtures::directory();
    let (directory, path) = (logs.path().join("web"), logs.path().join("web/log"));
    fs::create_dir(&directory)?;
    fs::write(&path, "")?;
    let modes = [(&directory, 0o2750), (&path, 0o640)];
    for (path, mode) in modes {
        chown(path, Some(33), Some(4))?;
        fs::set_permissions(path, fs::Permissions::from_mode(mode))?;
    }
    let tree = logger(logs.path(), &path, "source\n", 0)?;
    fs::remove_dir_all(&directory)?;
    restore_and_log(&tree)?;
    assert_eq!(fs::read_to_string(&path)?, "moved\n");
    for (path, mode) in modes {
        let found = fs::metadata(path)?;
        assert_eq!(
            (found.uid(), found.gid(), found.mode() & 0o7777),
            (33, 4, mode)
        );
    }
    Ok(())
}

#[test]
fn a_binlog_and_its_index_are_no_logs() -> TestResult {
    let logs = pmig_fixtures::directory();
    let path = logs.path().join("mysql-bin");
    for (text, flags) in [("bin\x0f\x01\0\0\0", 0), ("mysql-bin.000001\n", open::READ)] {
        let tree = logger(logs.path(), &path, text, flags)?;
        fs::write(&path, "other")?;
        assert_eq!(refusals(&tree, Running, None), ["data-in-doubt"]);
    }
    Ok(())
}

#[test]
fn data_among_logs_is_compared_by_its_contents() -> TestResult {
    let logs = tempfile::tempdir_in("/var/tmp")?;
    let (path, mut tree) = (logs.path().join("index"), workload(std::process::id(), &[]));
    unpack(&path, "bin.1", 5)?;
    let _file = hold(
        &mut tree,
        FileKind::Regular,
        &path,
        open::READ | open::WRITE,
    )?;
    let id = tree.files[0].id();
    tree.file_rules.add(id, Rule::DataAmongLogs);
    digests::describe(&mut tree, Running)?;
    let tree = Tree::from_records(&tree.to_records())?;
    unpack(&path, "bin.1", 5)?;
    assert_eq!(refusals(&tree, Running, None), [""; 0]);
    unpack(&path, "bin.2", 5)?;
    assert_eq!(refusals(&tree, Running, None), ["data-in-doubt"]);
    Ok(())
}

#[test]
fn a_closed_file_that_was_not_read_is_read_for_the_next_offer() -> TestResult {
    for (is_optional, code) in [(false, "file-unverified"), (true, "file-kept")] {
        let directory = tempfile::tempdir_in("/var/tmp")?;
        let (path, mut tree) = (
            directory.path().join("input"),
            pmig_fixtures::image(std::process::id()),
        );
        unpack(&path, "same", 4)?;
        tree.copied.roots.push(pmig_image::trees::Root {
            path: directory.path().as_os_str().as_bytes().to_vec(),
            is_optional,
            is_shared: false,
        });
        pmig_files::trees::capture::list(&mut tree, Running)?;
        manifest::describe(&mut tree, CopyMode::Update, Running)?;
        // As after a survey that has spent its budget, and with the ctime of another host.
        let (id, unread) = (tree.files[0].id(), Rule::Contents(Default::default()));
        tree.file_rules.add(id, unread);
        let found = host_check::check(&tree, Running, 0);
        let found = found
            .iter()
            .find(|finding| finding.code == code)
            .ok_or(code)?;
        let report = pmig_proto::ObstacleReport {
            code: code.to_owned(),
            subject: found.subject.clone(),
            ..pmig_host::found::Found::process(&pmig_core::obstacle::destination::FILE_NEWER)
                .report()
        };
        digests::read_refused(|| Some(tree.clone()), &[report]);
        digests::describe(&mut tree, Running)?;
        unpack(&path, "same", 4)?;
        assert_eq!(refusals(&tree, Running, None), [""; 0]);
    }
    Ok(())
}

#[test]
fn data_is_checked_after_the_freeze_by_its_size() -> TestResult {
    let data = pmig_fixtures::directory();
    let path = data.path().join("table");
    fs::write(&path, "rows")?;
    let mut tree = workload(std::process::id(), &[data.path()]);
    hold(&mut tree, FileKind::Regular, &path, open::READ)?.set_modified(UNIX_EPOCH)?;
    assert_eq!(refusals(&tree, Frozen, Some(&tree)), [""; 0]);
    fs::write(&path, "row")?;
    assert_eq!(refusals(&tree, Running, None), [""; 0]);
    assert_eq!(refusals(&tree, Frozen, Some(&tree)), ["file-differs"]);
    Ok(())
}

#[test]
fn content_decides_about_a_file_with_another_mtime() -> TestResult {
    let directory = tempfile::tempdir_in("/var/tmp")?;
    let path = directory.path().join("input");
    fs::write(&path, "same")?;
    let mut tree = pmig_fixtures::image(std::process::id());
    let _file = hold(&mut tree, FileKind::Regular, &path, open::READ)?;
    tree.files[0].file.mtime_seconds.set(1);
    assert_eq!(refusals(&tree, Running, None), ["file-differs"]);
    digests::describe(&mut tree, Running)?;
    assert_eq!(refusals(&tree, Frozen, None), [""; 0]);
    fs::write(&path, "else")?;
    assert_eq!(refusals(&tree, Frozen, None), ["file-differs"]);
    Ok(())
}

/// Puts a new file at `path` that has the mtime of an archive. Its ctime differs from that of the file before it.
fn unpack(path: &Path, text: &str, size: u64) -> TestResult {
    let ctime = |found: fs::Metadata| (found.ctime(), found.ctime_nsec());
    let (before, new) = (
        fs::metadata(path).ok().map(ctime),
        path.with_extension("new"),
    );
    while fs::metadata(path).ok().map(ctime) == before {
        let mut file = File::create(&new)?;
        file.write_all(text.as_bytes())?;
        file.set_len(size)?;
        file.set_modified(UNIX_EPOCH)?;
        fs::rename(&new, path)?;
    }
    Ok(())
}

#[test]
fn equal_size_and_mtime_do_not_make_the_same_file() -> TestResult {
    let directory = tempfile::tempdir_in("/var/tmp")?;
    let (path, mut tree) = (
        directory.path().join("input"),
        pmig_fixtures::image(std::process::id()),
    );
    unpack(&path, "1.0.1", 5)?;
    let _file = hold(&mut tree, FileKind::Regular, &path, open::READ)?;
    digests::describe(&mut tree, Running)?;
    unpack(&path, "1.0.1", 5)?;
    assert_eq!(refusals(&tree, Running, None), [""; 0]);
    unpack(&path, "1.0.2", 5)?;
    assert_eq!(refusals(&tree, Running, None), ["file-differs"]);
    for (mode, expected) in [
        (CopyMode::Update, "file-newer"),
        (CopyMode::Replace, "file-replaced"),
    ] {
        tree.contents.clear();
        manifest::describe(&mut tree, mode, Running)?;
        assert_eq!(refusals(&tree, Running, None), [expected]);
    }
    Ok(())
}

#[test]
fn a_file_that_was_not_read_is_trusted_only_as_the_same_inode() -> TestResult {
    let directory = tempfile::tempdir_in("/var/tmp")?;
    for (flags, offered) in [
        (open::READ, "file-unverified"),
        (open::WRITE, "file-replaced"),
    ] {
        let (path, mut tree) = (
            directory.path().join("input"),
            pmig_fixtures::image(std::process::id()),
        );
        let earlier = tree.clone();
        unpack(&path, "", 2 << 30)?;
        let _file = hold(&mut tree, FileKind::Regular, &path, flags)?;
        digests::describe(&mut tree, Running)?;
        assert_eq!(refusals(&tree, Running, None), [""; 0]);
        unpack(&path, "", 2 << 30)?;
        assert_eq!(refusals(&tree, Running, None), ["file-unverified"]);
        assert_eq!(refusals(&tree, Frozen, Some(&tree)), [""; 0]);
        assert_eq!(refusals(&tree, Frozen, Some(&earlier)), ["file-differs"]);
        manifest::describe(&mut tree, CopyMode::Update, Running)?;
        assert_eq!(refusals(&tree, Running, None), [offered]);
        tree.contents.clear();
        manifest::describe(&mut tree, CopyMode::Replace, Running)?;
        assert_eq!(refusals(&tree, Running, None), ["file-replaced"]);
    }
    Ok(())
}

#[test]
fn a_hole_equals_written_zeros() -> TestResult {
    let directory = tempfile::tempdir_in("/var/tmp")?;
    let (path, mut tree) = (
        directory.path().join("input"),
        pmig_fixtures::image(std::process::id()),
    );
    unpack(&path, "head", 300_000)?;
    let _file = hold(&mut tree, FileKind::Regular, &path, open::READ)?;
    digests::describe(&mut tree, Running)?;
    for (tail, expected) in [("\0", ""), ("x", "file-differs")] {
        unpack(
            &path,
            &format!("head{}{tail}", "\0".repeat(200_000)),
            300_000,
        )?;
        assert_eq!(refusals(&tree, Running, None).concat(), expected);
    }
    Ok(())
}

#[test]
fn no_digest_stands_for_a_written_file_on_tmpfs() -> TestResult {
    let directory = tempfile::tempdir_in("/dev/shm")?;
    let (path, mut tree) = (
        directory.path().join("state"),
        pmig_fixtures::image(std::process::id()),
    );
    unpack(&path, "state", 5)?;
    let _file = hold(
        &mut tree,
        FileKind::Regular,
        &path,
        open::READ | open::WRITE,
    )?;
    digests::describe(&mut tree, Running)?;
    assert_eq!(fingerprint(&tree, 1).ok_or("none")?.digest, None);
    Ok(())
}

#[test]
fn a_freeze_reads_no_large_file_but_knows_what_the_survey_has_read() -> TestResult {
    let directory = tempfile::tempdir_in("/var/tmp")?;
    let (path, mut tree) = (
        directory.path().join("input"),
        pmig_fixtures::image(std::process::id()),
    );
    unpack(&path, "", 17 << 20)?;
    let _file = hold(&mut tree, FileKind::Regular, &path, open::READ)?;
    for (mode, is_read) in [(Frozen, false), (Running, true), (Frozen, true)] {
        digests::describe(&mut tree, mode)?;
        assert_eq!(
            fingerprint(&tree, 1).ok_or("none")?.digest.is_some(),
            is_read
        );
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn only_the_shared_memory_that_has_left_is_unlinked() -> TestResult {
    let directory = tempfile::tempdir_in("/dev/shm")?;
    let paths =
        ["unmapped", "shared", "changed", "own", "foreign"].map(|name| directory.path().join(name));
    let mut tree = workload(std::process::id(), &[]);
    let mut held = Vec::new();
    for (path, flags) in paths.iter().zip([0, open::CONTENT_SHARED, 0, 0, 0]) {
        fs::write(path, "memory")?;
        std::os::unix::fs::chown(path, path.ends_with("foreign").then_some(7), None)?;
        held.push(hold(
            &mut tree,
            FileKind::Regular,
            path,
            open::WRITE | flags,
        )?);
    }
    manifest::describe(&mut tree, CopyMode::Replace, Running)?;
    assert_eq!(tree.contents.len(), held.len());
    for mapped in &mut tree.contents[1..] {
        mapped.flags.set(mapped.flags.get() | CONTENTS_UNTRACED);
    }
    fs::write(&paths[2], "another program's")?;
    shared_memory::SharedMemory::of(&tree).remove();
    assert_eq!(
        paths.map(|path| path.exists()),
        [true, true, true, false, true]
    );
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn pid_files_tell_whose_a_directory_is() -> TestResult {
    let run = pmig_fixtures::directory();
    fs::set_permissions(run.path(), fs::Permissions::from_mode(0o755))?;
    for (name, text, expected) in [
        ("secret", "7", false),
        ("master.pid", "7", true),
        ("other.pid", "8", false),
    ] {
        fs::write(run.path().join(name), text)?;
        assert_eq!(
            runtime_files::has_only_pid_files_of(run.path(), &[7])?,
            expected
        );
    }
    Ok(())
}

/// Creates a directory on tmpfs, which lists its entries by their age.
fn numbered(numbers: impl Iterator<Item = u32>) -> TestResult<tempfile::TempDir> {
    let directory = tempfile::tempdir_in("/dev/shm")?;
    for number in numbers {
        fs::write(directory.path().join(number.to_string()), "")?;
    }
    Ok(directory)
}

/// Returns the names from `position` on, each with the position after it.
fn listed(directory: &File, mut position: u64) -> TestResult<Vec<(Vec<u8>, u64)>> {
    let mut all = Vec::new();
    loop {
        let some = pmig_sys::file::entries(directory.as_fd(), position as i64)?;
        let Some((_, next, ..)) = some.last() else {
            return Ok(all);
        };
        position = *next;
        all.extend(some.into_iter().map(|(_, next, _, name)| (name, next)));
    }
}

/// Captures a process that has read `count` entries of `directory`. Returns the names that it has yet to read too.
fn after_reading(
    mut tree: Tree,
    directory: &Path,
    count: usize,
) -> TestResult<(Tree, Vec<Vec<u8>>)> {
    let file = hold(&mut tree, FileKind::Directory, directory, open::READ)?;
    let mut read = listed(&file, 0)?;
    let unread = read.split_off(count);
    tree.files[0].file.position.set(read[count - 1].1);
    capture::describe(&mut tree, Frozen)?;
    Ok((tree, unread.into_iter().map(|(name, _)| name).collect()))
}

fn codes(found: Vec<pmig_host::found::Found>) -> Vec<&'static str> {
    found.iter().map(|one| one.obstacle.code).collect()
}

#[test]
fn a_finished_listing_stays_finished_on_another_file_system() -> TestResult {
    let (here, there) = (numbered(0..50)?, tempfile::tempdir_in("/var/tmp")?);
    (0..50).try_for_each(|number| fs::write(there.path().join(number.to_string()), ""))?;
    for (from, to) in [(&here, &there), (&there, &here)] {
        let (tree, _) = after_reading(pmig_fixtures::image(std::process::id()), from.path(), 52)?;
        assert_eq!(rule(&tree, 1), Some(&Rule::Listed));
        let (to, position) = (File::open(to)?, tree.files[0].file.position.get());
        let end = listing::locate(&to, &Rule::Listed, position)?.ok_or("no position")?;
        assert_eq!(listed(&to, end)?, []);
    }
    Ok(())
}

#[test]
fn a_bare_position_of_a_checkpoint_holds_only_in_its_own_directory() -> TestResult {
    let (saved, other) = (numbered(0..50)?, numbered((0..50).rev())?);
    let (mut tree, _) = after_reading(pmig_fixtures::image(std::process::id()), saved.path(), 20)?;
    let mut is_refused = |directory: &Path, position: Option<u64>| {
        tree.file_rules = FileRules::default();
        tree.files[0].path = directory.as_os_str().as_bytes().to_vec();
        position.inspect(|position| tree.files[0].file.position.set(*position));
        listing::add_missing_rules(&mut tree);
        host_check::check(&tree, Running, 0)
            .iter()
            .any(|found| found.code == "directory-order")
    };
    assert!(!is_refused(saved.path(), None));
    assert!(is_refused(other.path(), None));
    assert!(is_refused(saved.path(), Some(1 << 20)));
    assert!(!is_refused(other.path(), Some(i64::MAX as u64)));
    Ok(())
}

#[test]
fn a_listing_whose_order_will_change_is_refused() -> TestResult {
    let (data, pid) = (numbered(0..50)?, std::process::id());
    let mut checkpoint = pmig_fixtures::image(pid);
    checkpoint.copied.is_checkpoint = true;
    checkpoint.copied.roots.push(pmig_image::trees::Root {
        path: data.path().as_os_str().as_bytes().to_vec(),
        is_optional: false,
        is_shared: false,
    });
    for tree in [
        pmig_fixtures::image(pid),
        workload(pid, &[data.path()]),
        checkpoint,
    ] {
        let (tree, _) = after_reading(tree, data.path(), 20)?;
        assert_eq!(
            codes(listing::refusals(&tree, false)),
            ["directory-half-read"]
        );
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_listing_goes_on_with_each_unread_name_or_is_refused() -> TestResult {
    let (saved, mut tree) = (numbered(0..5000)?, pmig_fixtures::image(std::process::id()));
    tree.copied.is_checkpoint = true;
    let (tree, unread) = after_reading(tree, saved.path(), 2500)?;
    assert_eq!(codes(listing::refusals(&tree, false)), [""; 0]);
    assert_eq!(
        codes(listing::refusals(&tree, true)),
        ["directory-half-read"]
    );
    let mut restored = pmig_fixtures::image(pmig_fixtures::free_pid(1));
    restored.file_rules = tree.file_rules.clone();
    restored.files = tree.files.clone();
    pmig_fixtures::add_descriptor(&mut restored.processes[0], 7, 1, 0);
    let decoded = Tree::from_records(&restored.to_records())?;
    assert_eq!(rule(&decoded, 1), rule(&tree, 1));

    // The same order with other positions.
    let shifted = numbered((5000..5100).chain(0..5000))?;
    (5000..5100).try_for_each(|number| fs::remove_file(shifted.path().join(number.to_string())))?;
    restored.files[0].path = shifted.path().as_os_str().as_bytes().to_vec();
    let is_refused = |tree: &Tree| {
        let found = host_check::check(tree, Frozen, 0);
        found.iter().any(|one| one.code == "directory-order")
    };
    assert!(!is_refused(&restored));
    let vessel = testing::built(&restored, &SpawnOptions::default());
    let mut directory = vessel.copy(7);
    let position = std::io::Seek::stream_position(&mut directory)?;
    let rest = listed(&directory, position)?
        .into_iter()
        .map(|(name, _)| name);
    assert!(rest.eq(unread));
    vessel.kill();

    let reversed = numbered((0..5000).rev())?;
    restored.files[0].path = reversed.path().as_os_str().as_bytes().to_vec();
    assert!(is_refused(&restored));
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn runtime_files_arrive_with_the_new_pid_and_without_those_of_others() -> TestResult {
    let (run, pid) = (pmig_fixtures::directory(), std::process::id());
    let at = |name: &str| run.path().join(name);
    fs::create_dir_all(at("unit/empty"))?;
    fs::create_dir(at("shared"))?;
    fs::write(at("unit/state"), "state")?;
    let alternatives = pmig_fixtures::directory();
    let detour = alternatives.path().join("alias");
    std::os::unix::fs::symlink(at("unit/state"), &detour)?;
    std::os::unix::fs::symlink(&detour, at("unit/alias"))?;
    fs::write(at("shared/own.lock"), format!("{pid}\n5432\n"))?;
    fs::write(at("shared/other.pid"), format!("{}\n", pid + 1))?;
    let mut tree = workload(pid, &[]);
    for mode in [Running, Frozen] {
        tree.files.clear();
        runtime_files::describe_below(&mut tree, run.path(), &[at("unit")], &[].into(), mode)?;
        let offered: Vec<_> = tree.files.iter().map(|of| of.display()).collect();
        assert_eq!(offered, [at("unit/state").display().to_string()]);
    }
    fs::remove_dir_all(at("unit"))?;
    fs::remove_dir_all(at("shared"))?;
    create::runtime_files(&tree, |_| Some(77))?;
    assert_eq!(fs::read_to_string(at("shared/own.lock"))?, "77\n5432\n");
    assert_eq!(fs::read_link(at("unit/alias"))?, at("unit/state"));
    assert!(at("unit/empty").is_dir() && !at("shared/other.pid").exists());
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn an_open_pid_file_gets_the_new_pid() -> TestResult {
    let run = pmig_fixtures::directory();
    let path = run.path().join("crond.pid");
    fs::write(&path, "4000000\n")?;
    let mut tree = workload(4_000_000, &[]);
    let file = hold(
        &mut tree,
        FileKind::Regular,
        &path,
        open::READ | open::WRITE,
    )?;
    runtime_files::describe_below(&mut tree, run.path(), &[], &[].into(), Running)?;
    create::runtime_files(&tree, |_| Some(std::process::id()))?;
    assert_eq!(
        std::io::read_to_string(file)?,
        format!("{}\n", std::process::id())
    );
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_runtime_file_replaces_a_stale_one_unless_it_is_contested() -> TestResult {
    let run = tempfile::tempdir_in("/dev/shm")?;
    let (directory, path) = (run.path().join("unit"), run.path().join("unit/args"));
    fs::create_dir(&directory)?;
    for (is_contested, expected) in [(false, "file-replaced"), (true, "file-differs")] {
        fs::write(&path, "source")?;
        fs::set_permissions(&directory, fs::Permissions::from_mode(0o750))?;
        let mut tree = workload(std::process::id(), &[]);
        runtime_files::describe_below(
            &mut tree,
            run.path(),
            std::slice::from_ref(&directory),
            &[].into(),
            Running,
        )?;
        for file in &mut tree.file_rules.runtime {
            file.is_contested = is_contested;
        }
        manifest::describe(&mut tree, CopyMode::Memory, Running)?;
        fs::write(&path, "destination")?;
        fs::set_permissions(&directory, fs::Permissions::from_mode(0o700))?;
        assert_eq!(refusals(&tree, Running, None), [expected]);
        create::runtime_files(&tree, |_| None)?;
        assert_eq!(
            directory.metadata()?.mode() & 0o777,
            if is_contested { 0o700 } else { 0o750 }
        );
    }
    Ok(())
}
