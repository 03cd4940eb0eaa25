// SPDX-License-Identifier: GPL-2.0
//! Tests files that are opened from the survey, and change on either host before the freeze.

use crate::restorer::testing::*;
use pmig_fixtures::*;
use pmig_host::error::VesselError;
use pmig_image::homefs::HomefsImage;
use pmig_image::homefs::View;
use pmig_image::tree::Tree;
use pmig_proto::MigrationId;
use pmig_relay::files::FileUser;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_vessels::spawn_options::PidNamespaceMode;
use pmig_vessels::spawn_options::SpawnOptions;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;

/// Returns a process that has each file at its fd and position.
fn holding(pid: u32, directory: &Path, files: &[(u32, &str, u64)]) -> Tree {
    let mut tree = image(pid);
    for (index, (fd, name, position)) in files.iter().enumerate() {
        let path = directory.join(name);
        let id = add_file(&mut tree, FileKind::Regular, &path, open::READ);
        tree.files[index].file.position.set(*position);
        add_descriptor(&mut tree.processes[0], *fd, id, 0);
    }
    tree
}

fn fds(pid: u32) -> Vec<u32> {
    let all = procfs::tasks::fds(pid).expect("listed");
    all.collect::<io::Result<_>>().expect("listed")
}

/// Returns the files of the restore helper by name.
fn of_helper(vessel: &Vessel) -> BTreeMap<String, OwnedFd> {
    let pid = vessel.0.first();
    let pidfd = process::pidfd_open(pid).expect("alive");
    let named = |fd| {
        let path = fs::read_link(procfs::path::fd(pid, fd)).expect("a link");
        let name = path.file_name().expect("a name").to_string_lossy();
        let copy = process::pidfd_getfd(pidfd.as_fd(), fd).expect("copied");
        (name.into_owned(), copy)
    };
    fds(pid).into_iter().map(named).collect()
}

/// Returns whether two fds are one open file description, which has one position.
fn is_same(one: &fs::File, other: &OwnedFd) -> bool {
    let position = |fd: i32| {
        let text = fs::read_to_string(procfs::path::fdinfo(procfs::path::SELF, fd));
        text.expect("fdinfo").lines().next().map(str::to_owned)
    };
    io::Seek::seek(&mut &*one, io::SeekFrom::Start(4711)).expect("moved");
    position(one.as_raw_fd()) == position(other.as_raw_fd())
}

#[test]
#[ignore = "needs root"]
fn unchanged_files_are_kept_and_the_others_reopened() {
    require_root();
    // A vessel with threads has its own fd table before the freeze.
    for threads in [0, 2] {
        let (pid, directory) = (free_pid(3), directory());
        let write =
            |name: &str, text| fs::write(directory.path().join(name), text).expect("written");
        let tree = |files: &[_]| {
            let mut tree = holding(pid, directory.path(), files);
            add_threads(&mut tree.processes[0], pid + 1..pid + 1 + threads);
            tree
        };
        for name in ["read", "rewound", "grown", "closed", "early", "new"] {
            write(name, name);
        }
        let survey = tree(&[
            (3, "read", 0),
            (4, "rewound", 3),
            (5, "grown", 0),
            (6, "closed", 0),
            (7, "early", 0),
        ]);
        write("early", "changed early");
        let mut vessel = vessel(&survey, &SpawnOptions::default());
        vessel.0.preopen(&survey).expect("preopened");
        let ahead = of_helper(&vessel);
        assert_eq!(
            Vec::from_iter(ahead.keys()),
            ["closed", "grown", "read", "rewound"]
        );
        vessel.0.prebuild_processes(&survey).expect("prebuilt");

        write("grown", "grown since");
        // Its fd is above those of the preopened files.
        let frozen = tree(&[
            (40, "new", 0),
            (7, "early", 0),
            (5, "grown", 0),
            (4, "rewound", 0),
            (3, "read", 2),
        ]);
        vessel.build(&frozen).expect("built");
        vessel.finish(&frozen).expect("finished");
        assert_eq!(fds(pid), [3, 4, 5, 7, 40]);
        let rest = [3, 4, 5, 7, 40].map(|fd| io::read_to_string(vessel.copy(fd)).expect("read"));
        assert_eq!(
            rest,
            ["ad", "rewound", "grown since", "changed early", "new"]
        );
        let kept = [(3, "read"), (4, "rewound"), (5, "grown")]
            .map(|(fd, name)| is_same(&vessel.copy(fd), &ahead[name]));
        assert_eq!(kept, [true, true, false]);
        vessel.kill();
    }
}

#[test]
#[ignore = "needs root"]
fn a_preopened_file_that_only_the_destination_changes_is_refused() {
    require_root();
    let changes: [fn(&Path); 3] = [
        |path| {
            let parent = path.parent().expect("a directory");
            fs::rename(parent, parent.with_extension("old")).expect("renamed");
            fs::create_dir(parent).expect("created");
            fs::write(path, "in another directory").expect("written");
        },
        |path| fs::write(path, "another text").expect("written"),
        |path| {
            fs::remove_file(path).expect("removed");
            fs::write(path, "another file").expect("written");
        },
    ];
    for change in changes {
        let directory = directory();
        let path = directory.path().join("data/input");
        fs::create_dir(directory.path().join("data")).expect("created");
        fs::write(&path, "input").expect("written");
        let tree = holding(free_pid(1), directory.path(), &[(3, "data/input", 0)]);
        let mut vessel = vessel(&tree, &SpawnOptions::default());
        vessel.0.preopen(&tree).expect("preopened");
        assert_eq!(Vec::from_iter(of_helper(&vessel).keys()), ["input"]);
        change(&path);
        let error = vessel.build(&tree).expect_err("refused");
        assert!(matches!(error, VesselError::FileDiffers { .. }), "{error}");
    }
}

#[test]
#[ignore = "needs root"]
fn a_failure_at_each_step_leaves_no_process() {
    require_root();
    let directory = directory();
    fs::write(directory.path().join("input"), "input").expect("written");
    for steps in 0..4 {
        let pid = free_pid(3);
        let mut tree = holding(pid, directory.path(), &[(3, "input", 0)]);
        add_threads(&mut tree.processes[0], pid + 1..pid + 3);
        let mut vessel = vessel(&tree, &SpawnOptions::default());
        let helper = process::pidfd_open(vessel.0.first()).expect("alive");
        let mut step = |number| match number {
            0 => vessel.0.preopen(&tree),
            1 => vessel.0.prebuild_processes(&tree),
            2 => vessel.0.build(&tree, &Default::default()),
            _ => vessel.0.settle(&tree),
        };
        (0..steps).try_for_each(&mut step).expect("prepared");
        process::pidfd_send_signal(helper.as_fd(), libc::SIGKILL).expect("killed");
        assert!(process::pidfd_wait(helper.as_fd(), Duration::from_secs(30)));
        step(steps).expect_err("the restore helper is dead");
        drop(vessel);
        // The source may try again at once.
        let options = SpawnOptions {
            place: PidNamespaceMode::Host,
            ..SpawnOptions::default()
        };
        built(&tree, &options).kill();
    }
}

#[test]
#[ignore = "needs root"]
fn the_freeze_builds_what_a_prebuild_has_failed_to() {
    require_root();
    let (pid, directory) = (free_pid(3), directory());
    fs::write(directory.path().join("input"), "input").expect("written");
    let mut tree = holding(pid, directory.path(), &[(3, "input", 2)]);
    add_threads(&mut tree.processes[0], pid + 1..pid + 3);
    let mut survey = tree.clone();
    // It is above any `pid_max`.
    add_threads(&mut survey.processes[0], [i32::MAX as u32].into_iter());
    let mut vessel = vessel(&tree, &SpawnOptions::default());
    vessel.0.preopen(&survey).expect("preopened");
    vessel
        .0
        .prebuild_processes(&survey)
        .expect_err("no such TID");
    vessel.build(&tree).expect("built");
    vessel.finish(&tree).expect("finished");
    assert_eq!(
        (vessel.pid(), status(pid, "Threads:"), fds(pid)),
        (pid, "3".into(), vec![3])
    );
    assert_eq!(io::read_to_string(vessel.copy(3)).expect("read"), "put");
}

#[test]
#[ignore = "needs root"]
fn the_threads_that_open_served_files_miss_none_and_end() {
    require_root();
    let (pid, directory) = (free_pid(3), directory());
    let names = Vec::from_iter((0..300).map(|index| format!("file{index:03}")));
    for name in &names {
        fs::write(directory.path().join(name), name).expect("written");
    }
    let files = Vec::from_iter((0..).zip(&names).map(|(fd, name)| (fd, name.as_str(), 0)));
    let mut tree = holding(pid, directory.path(), &files);
    let mut restorer = vessel(&tree, &SpawnOptions::default());
    let user = FileUser {
        uid: 0,
        gid: 0,
        groups: Vec::new(),
    };
    let view = View {
        network: Vec::new(),
        is_temporary: false,
        is_confined: false,
        serves_shm: true,
        pids: Vec::new(),
    };
    tree.homefs.image = HomefsImage::of_view(MigrationId::HIDDEN, user, view);
    let helper = restorer.0.first();
    restorer.0.begin_preopen(&tree).expect("begun");
    assert_eq!(status(helper, "Threads:"), "8");
    restorer.0.end_preopen().expect("preopened");
    assert_eq!(status(helper, "Threads:"), "1");
    assert_eq!(Vec::from_iter(of_helper(&restorer).into_keys()), names);
    assert_eq!(fds(helper).len(), names.len());
}
