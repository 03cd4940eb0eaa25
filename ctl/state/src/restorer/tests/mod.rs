// SPDX-License-Identifier: GPL-2.0
//! Tests with real vessels, inspected through /proc.

mod build;
mod file_rules;
mod plan;
mod preopened;
mod rings;
mod siblings;
mod stale_pages;
mod tables;
mod terminals;

use crate::restorer::testing::*;
use crate::restorer::tree_restorer::TreeRestorer;
use pmig_fixtures::*;
use pmig_host::error::VesselError;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::process::Image;
use pmig_resources::host_check::check;
use pmig_resources::namespaces;
use pmig_sys::process;
use pmig_vessels::spawn_options::PidNamespaceMode;
use pmig_vessels::spawn_options::SpawnOptions;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use pmig_wire::mm::vma;
use std::fs;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;
use zerocopy::FromZeros;

#[test]
#[ignore = "needs root"]
fn root_follows_no_link_of_a_user() {
    require_root();
    let directory = directory();
    let (secret, link) = (
        directory.path().join("secret"),
        directory.path().join("link"),
    );
    fs::write(&secret, "of root").expect("write");
    fs::set_permissions(&secret, fs::Permissions::from_mode(0o600)).expect("chmod");
    std::os::unix::fs::symlink(&secret, &link).expect("a link");
    // The owner of the symlink here, and of the file on the source.
    for (owner, there, is_opened) in [(0, 0, true), (1234, 0, false), (0, 1234, false)] {
        std::os::unix::fs::lchown(&link, Some(owner), None).expect("chown");
        let mut image = image(free_pid(1));
        let own = image.processes[0].threads[0]
            .credentials
            .as_mut()
            .expect("credentials");
        own.credentials.fsuid.set(1234);
        let file = add_file(&mut image, FileKind::Regular, &link, open::READ);
        image.access[0].uid.set(there);
        add_descriptor(&mut image.processes[0], 3, file, 0);
        let mut vessel = vessel(&image, &SpawnOptions::default());
        assert_eq!(vessel.build(&image).is_ok(), is_opened, "{owner} {there}");
        vessel.kill();
    }
}

#[test]
#[ignore = "needs root"]
fn a_vessel_has_the_pid_that_it_must_have() {
    require_root();
    let pid = free_pid(1);
    let image = image(pid);
    let vessel = built(&image, &SpawnOptions::default());
    assert_eq!(vessel.pid(), pid);
    assert!(!vessel.0.in_namespace());
    // Nothing but the stub is mapped.
    let maps = fs::read_to_string(format!("/proc/{pid}/maps")).expect("maps");
    let stub = vessel.0.stub();
    for line in maps.lines().filter(|line| !line.contains("[vsyscall]")) {
        let start = u64::from_str_radix(line.split('-').next().expect("start"), 16).expect("hex");
        assert!(stub.contains(&start), "{line}");
    }
    assert_eq!(
        fs::read_dir(format!("/proc/{pid}/fd")).expect("fd").count(),
        0
    );
    assert_eq!(status(pid, "SigBlk:"), "fffffffffffbfeff");
    vessel.kill();
    assert_ne!(status(pid, "State:").chars().next(), Some('S'));
}

#[test]
#[ignore = "needs root"]
fn another_file_under_the_same_name_is_refused() {
    require_root();
    let pid = free_pid(1);
    let mut image = image(pid);
    let directory = directory();
    let path = directory.path().join("data");
    fs::write(&path, b"before").expect("write");
    let file = add_file(&mut image, FileKind::Regular, &path, open::READ);
    add_descriptor(&mut image.processes[0], 3, file, 0);
    assert_eq!(check(&image, CaptureMode::Frozen, 0), []);
    fs::write(&path, b"afterwards").expect("write");
    let codes: Vec<_> = check(&image, CaptureMode::Frozen, 0)
        .iter()
        .map(|found| found.code)
        .collect();
    assert_eq!(codes, ["file-differs"]);
    let error = vessel(&image, &SpawnOptions::default())
        .build(&image)
        .expect_err("refused");
    assert!(matches!(error, VesselError::FileDiffers { .. }), "{error}");
    fs::remove_file(&path).expect("remove");
    let codes: Vec<_> = check(&image, CaptureMode::Frozen, 0)
        .iter()
        .map(|found| found.code)
        .collect();
    assert_eq!(codes, ["file-missing"]);
    let error = vessel(&image, &SpawnOptions::default())
        .build(&image)
        .expect_err("refused");
    assert_eq!(error.errno(), Some(libc::ENOENT), "{error}");
}

#[test]
#[ignore = "needs root"]
fn a_thousand_threads_have_their_tids() {
    require_root();
    let pid = free_pid(1001);
    let mut image = image(pid);
    add_threads(&mut image.processes[0], pid + 1..pid + 1000);
    let start = std::time::Instant::now();
    let mut vessel = vessel(&image, &SpawnOptions::default());
    // Some threads exited and others started before the freeze.
    image.processes[0].threads.truncate(899);
    add_threads(&mut image.processes[0], std::iter::once(pid + 1000));
    vessel.build(&image).expect("build");
    println!("build: {:?}", start.elapsed());
    assert_eq!(status(pid, "Threads:"), "900");
    let start = std::time::Instant::now();
    vessel.finish(&image).expect("finish");
    println!("finish: {:?}", start.elapsed());
    let comm = fs::read_to_string(format!("/proc/{pid}/task/{}/comm", pid + 1000)).expect("comm");
    assert_eq!(comm.trim(), "worker");
    assert_eq!(vessel.host_tid(pid + 5), Some(pid + 5));
}

/// Uses a PID namespace, where all TIDs are free.
#[test]
#[ignore = "needs root and a kernel.threads-max of 20000"]
fn ten_thousand_threads_have_their_tids() {
    require_root();
    let mut image = image(20_000);
    add_threads(&mut image.processes[0], 20_001..30_000);
    let options = SpawnOptions {
        place: PidNamespaceMode::Namespace,
        ..SpawnOptions::default()
    };
    let start = std::time::Instant::now();
    let mut vessel = vessel(&image, &options);
    println!("spawn: {:?}", start.elapsed());
    vessel.build(&image).expect("build");
    assert_eq!(status(vessel.pid(), "Threads:"), "10000");
    let start = std::time::Instant::now();
    vessel.finish(&image).expect("finish");
    println!("finish: {:?}", start.elapsed());
}

#[test]
#[ignore = "needs root"]
fn a_taken_pid_is_restored_in_a_namespace() {
    require_root();
    let own = std::process::id();
    let mut image = image(own);
    add_threads(&mut image.processes[0], [own + 1, own + 7].into_iter());
    let host = SpawnOptions {
        place: PidNamespaceMode::Host,
        ..SpawnOptions::default()
    };
    let error = TreeRestorer::spawn(&image, &host).expect_err("taken");
    assert!(matches!(error, VesselError::PidTaken { .. }), "{error}");

    let mut vessel = built(&image, &SpawnOptions::default());
    assert!(vessel.0.in_namespace());
    assert_ne!(vessel.pid(), own);
    let inside = |task: u32| {
        status(task, "NSpid:")
            .split_whitespace()
            .last()
            .unwrap_or_default()
            .to_owned()
    };
    assert_eq!(inside(vessel.pid()), own.to_string());
    assert_eq!(
        inside(vessel.host_tid(own + 7).expect("made")),
        (own + 7).to_string()
    );
    vessel.finish(&image).expect("finish");
    let pid = vessel.pid();
    let init: u32 = status(pid, "PPid:").parse().expect("number");
    assert_eq!(
        fs::read_to_string(format!("/proc/{init}/comm"))
            .expect("comm")
            .trim(),
        "pmig-init"
    );
    assert!(namespaces::capture::has_movable_pids(pid));
    assert!(!namespaces::capture::has_movable_pids(own));
    // The namespace has its own /proc.
    let seen = fs::read_to_string(format!("/proc/{pid}/root/proc/{own}/comm")).expect("own proc");
    assert_eq!(seen.trim(), "moved1");
    vessel.kill();
    std::thread::sleep(Duration::from_millis(100));
    assert!(
        !Path::new(&format!("/proc/{init}/root/proc/1")).exists(),
        "the namespace is gone"
    );
}

#[test]
#[ignore = "needs root"]
fn clocks_continue_in_a_time_namespace() {
    require_root();
    let image = image(free_pid(1));
    let options = SpawnOptions {
        monotonic_offset: 5_000_000_000_000,
        boottime_offset: 7_000_000_000_001,
        ..SpawnOptions::default()
    };
    let mut vessel = Vessel(TreeRestorer::spawn(&image, &options).expect("spawn"));
    vessel.build(&image).expect("build");
    let text =
        fs::read_to_string(format!("/proc/{}/timens_offsets", vessel.pid())).expect("offsets");
    let numbers: Vec<&str> = text.split_whitespace().collect();
    assert_eq!(numbers, ["monotonic", "5000", "0", "boottime", "7000", "1"]);
    let ns = |pid: &str| fs::read_link(format!("/proc/{pid}/ns/time")).expect("ns");
    assert_ne!(ns(&vessel.pid().to_string()), ns("self"));
}

#[test]
#[ignore = "needs root"]
fn a_thread_becomes_its_user() {
    require_root();
    let pid = free_pid(2);
    let mut image = image(pid);
    add_threads(&mut image.processes[0], [pid + 1].into_iter());
    let (_, bounding) = process::own_capabilities();
    let own = image.processes[0].threads[0]
        .credentials
        .as_mut()
        .expect("made with them");
    own.groups = vec![4, 24, 70000];
    for field in [
        &mut own.credentials.uid,
        &mut own.credentials.euid,
        &mut own.credentials.suid,
        &mut own.credentials.fsuid,
    ] {
        field.set(1234);
    }
    own.credentials.gid.set(2345);
    own.credentials.egid.set(2346);
    own.credentials.sgid.set(2347);
    own.credentials.fsgid.set(2346);
    own.credentials.permitted.set(1 << 10 | 1 << 12);
    own.credentials.effective.set(1 << 10);
    own.credentials.inheritable.set(1 << 10);
    own.credentials.ambient.set(1 << 10);
    own.credentials.bounding.set(bounding & !(1 << 21));
    own.credentials.securebits.set(1 << 4);
    image.processes[0].threads[1]
        .thread
        .flags
        .set(pmig_wire::thread::NO_NEW_PRIVS);
    image.processes[0].threads[1].thread.nice.set(5);
    image.processes[0].threads[1].thread.timer_slack.set(77_000);
    image.processes[0].process.dumpable = 1;
    image.processes[0].process.oom_score_adj.set(17);
    image.processes[0].process.coredump_filter.set(0x13);
    image.processes[0].limits.limits[libc::RLIMIT_CORE as usize]
        .current
        .set(0);
    image.processes[0].limits.limits[libc::RLIMIT_NOFILE as usize]
        .current
        .set(100);
    // A file that only the user may read, opened in the user's name.
    let directory = directory();
    let path = directory.path().join("private");
    fs::write(&path, b"x").expect("write");
    std::os::unix::fs::chown(&path, Some(1234), Some(2345)).expect("chown");
    let file = add_file(&mut image, FileKind::Regular, &path, open::READ);
    add_descriptor(&mut image.processes[0], 3, file, 0);

    let mut vessel = vessel(&image, &SpawnOptions::default());
    vessel.build(&image).expect("build");
    vessel.finish(&image).expect("finish");
    // The user must not reach the control memory, which vessels that are still root share.
    let owner = |name: &str| fs::metadata(format!("/proc/{pid}/{name}")).expect("proc");
    assert_eq!(owner("mem").uid(), 0);
    for tid in [pid, pid + 1] {
        assert_eq!(status(tid, "Uid:"), "1234\t1234\t1234\t1234");
        assert_eq!(status(tid, "Gid:"), "2345\t2346\t2347\t2346");
        assert_eq!(status(tid, "Groups:"), "4 24 70000");
        assert_eq!(
            status(tid, "CapPrm:"),
            format!("{:016x}", 1 << 10 | 1 << 12)
        );
        assert_eq!(status(tid, "CapEff:"), format!("{:016x}", 1 << 10));
        assert_eq!(status(tid, "CapInh:"), format!("{:016x}", 1 << 10));
        assert_eq!(status(tid, "CapAmb:"), format!("{:016x}", 1 << 10));
        assert_eq!(
            status(tid, "CapBnd:"),
            format!("{:016x}", bounding & !(1 << 21))
        );
    }
    assert_eq!(status(pid, "NoNewPrivs:"), "0");
    assert_eq!(status(pid + 1, "NoNewPrivs:"), "1");
    assert_eq!(status(pid, "Name:"), "moved1");
    let read = |name: &str| fs::read_to_string(format!("/proc/{pid}/{name}")).expect("proc");
    assert_eq!(read("oom_score_adj").trim(), "17");
    assert_eq!(read("coredump_filter").trim(), "00000013");
    let slack = fs::read_to_string(format!("/proc/{}/timerslack_ns", pid + 1)).expect("slack");
    assert_eq!(slack.trim(), "77000");
    assert!(read("limits").lines().any(|line| {
        line.starts_with("Max open files") && line.split_whitespace().nth(3) == Some("100")
    }));
    let nice = read(&format!("task/{}/stat", pid + 1));
    let fields: Vec<&str> = nice
        .rsplit(')')
        .next()
        .expect("fields")
        .split_whitespace()
        .collect();
    assert_eq!(fields[16], "5");
}

#[test]
#[ignore = "needs root"]
fn a_vessel_outlives_its_release() {
    require_root();
    let image = image(free_pid(1));
    let vessel = built(&image, &SpawnOptions::default());
    let pid = vessel.pid();
    assert_ne!(status(pid, "PPid:"), std::process::id().to_string());
    vessel.0.release();
    // Sleeping, or about to.
    let state = status(pid, "State:");
    assert!(state.starts_with(['S', 'R']), "{state}");
    let pidfd = process::pidfd_open(pid).expect("lives");
    process::pidfd_send_signal(std::os::fd::AsFd::as_fd(&pidfd), libc::SIGKILL).expect("kill");
}

#[test]
#[ignore = "needs root"]
fn a_killed_vessel_is_noticed() {
    require_root();
    let image = image(free_pid(1));
    let mut vessel = built(&image, &SpawnOptions::default());
    let pidfd = process::pidfd_open(vessel.pid()).expect("lives");
    process::pidfd_send_signal(std::os::fd::AsFd::as_fd(&pidfd), libc::SIGKILL).expect("kill");
    let error = vessel.finish(&image).expect_err("dead");
    assert!(
        matches!(error, VesselError::Died | VesselError::Agent { .. }),
        "{error}"
    );
}

/// The main process leads its session, or has been forked twice.
#[test]
#[ignore = "needs root"]
fn the_main_process_of_a_service_is_no_child_of_its_namespace() {
    require_root();
    let parent = |pid: u32| status(pid, "PPid:").parse::<u32>().expect("a PID");
    let free = free_pid(8);
    for (main, session, is_prebuilt) in [
        (free, free, false),
        (free + 2, free + 2, true),
        (free + 4, free + 6, false),
        (std::process::id(), std::process::id(), false),
    ] {
        let mut tree = image(main);
        let mut worker = image(main + 1).processes.remove(0);
        worker.process.parent_pid.set(main);
        tree.processes.push(worker);
        for image in &mut tree.processes {
            image.process.session.set(session);
            image.process.group.set(session);
        }
        tree.services
            .push(pmig_runtime::systemd::image::ServiceImage {
                name: "a.service".into(),
                main,
                is_parted: false,
                unit: None,
            });
        let options = SpawnOptions {
            place: PidNamespaceMode::Namespace,
            ..SpawnOptions::default()
        };
        let mut restorer = vessel(&tree, &options);
        if is_prebuilt {
            restorer.0.preopen(&tree).expect("preopen");
            restorer.0.prebuild_processes(&tree).expect("prebuild");
        }
        restorer.build(&tree).expect("build");
        restorer.finish(&tree).expect("finish");
        let [host_pid, worker] = [0, 1].map(|index| restorer.0.pid(index).expect("made"));
        assert_eq!(host_pid == main, main != std::process::id());
        assert!(status(host_pid, "NSpid:").ends_with(&format!("\t{main}")));
        let reaper = parent(host_pid);
        assert_eq!(status(reaper, "NSpid:"), reaper.to_string());
        assert!([host_pid, worker]
            .into_iter()
            .all(namespaces::capture::has_movable_pids));
        let seen = fs::read_to_string(format!("/proc/{host_pid}/root/proc/1/comm"));
        assert_eq!(seen.expect("its own proc"), "pmig-init\n");

        // The init outlives the main process, and ends with the last.
        let end = |pid: u32| {
            let pidfd = pmig_sys::process::pidfd_open(pid).expect("a pidfd");
            pmig_sys::process::pidfd_send_signal(pidfd.as_fd(), libc::SIGKILL).expect("a kill");
            assert!(pmig_sys::process::pidfd_wait(
                pidfd.as_fd(),
                Duration::from_secs(30)
            ));
        };
        end(host_pid);
        assert!(namespaces::capture::is_keeper(parent(worker)));
        let init = pmig_sys::process::pidfd_open(parent(worker)).expect("a pidfd");
        end(worker);
        assert!(pmig_sys::process::pidfd_wait(
            init.as_fd(),
            Duration::from_secs(30)
        ));
    }
}

/// Restores the parents, sessions and groups of a tree with a daemon, a pipeline and a zombie.
#[test]
#[ignore = "needs root"]
fn a_tree_has_its_parents_sessions_and_groups() {
    require_root();
    for place in [PidNamespaceMode::Auto, PidNamespaceMode::Namespace] {
        let first = free_pid(16);
        let mut tree = image(first);
        // PID, parent, group, session. These two leaders are not in the tree.
        let (gone_session, gone_group) = (first + 10, first + 11);
        for (pid, parent, group, session) in [
            (first + 1, first, first + 1, first),
            (first + 2, first, first + 1, first),
            (first + 3, first, gone_group, first),
            (first + 4, first + 1, first + 4, first + 4),
            (first + 5, first + 4, first + 4, first + 4),
            (first + 6, first, gone_session, gone_session),
        ] {
            let mut child = image(pid).processes.remove(0);
            child.process.parent_pid.set(parent);
            child.process.group.set(group);
            child.process.session.set(session);
            tree.processes.push(child);
        }
        tree.processes[0].process.subreaper = 1;
        let mut zombie = pmig_wire::process::Zombie::new_zeroed();
        zombie.pid.set(first + 7);
        zombie.parent_pid.set(first + 1);
        zombie.group.set(first + 1);
        zombie.session.set(first);
        zombie.exit_signal.set(libc::SIGCHLD as u32);
        zombie.comm[..5].copy_from_slice(b"ended");
        tree.zombies.push(zombie);
        let options = SpawnOptions {
            place,
            ..SpawnOptions::default()
        };
        let mut vessel = built(&tree, &options);
        vessel.finish(&tree).expect("finish");
        let host = |place| vessel.0.pid(place).expect("made");
        for (place, image) in tree.processes.iter().enumerate() {
            let pid = host(place);
            let last = |name: &str| {
                let line = status(pid, name);
                let number = line.split_whitespace().last().unwrap_or_default();
                number.parse::<u32>().expect("a number")
            };
            assert_eq!(last("NSpid:"), image.pid());
            assert_eq!(last("NSpgid:"), image.process.group.get(), "{pid}");
            assert_eq!(last("NSsid:"), image.process.session.get(), "{pid}");
            let parent: u32 = status(pid, "PPid:").parse().expect("a number");
            if let Some(place) = tree.place_of(image.process.parent_pid.get()) {
                assert_eq!(parent, host(place));
            }
            assert_eq!(status(pid, "SigPnd:"), "0000000000000000");
            assert_eq!(status(pid, "ShdPnd:"), "0000000000000000");
        }
        let zombie = host(tree.processes.len());
        assert!(status(zombie, "State:").starts_with('Z'));
        assert_eq!(status(zombie, "Name:"), "ended");
        assert_eq!(status(zombie, "PPid:"), host(1).to_string());
        // No helper is left among their children.
        for place in 0..tree.processes.len() {
            let pid = host(place);
            let path = format!("/proc/{pid}/task/{pid}/children");
            let children = fs::read_to_string(path).expect("children");
            let own =
                |other: &&Image| other.process.parent_pid.get() == tree.processes[place].pid();
            let own = tree.processes.iter().filter(own).count() + usize::from(place == 1);
            assert_eq!(children.split_whitespace().count(), own, "{children}");
        }
    }
}

/// A child inherits memory; its own child has called `execve` and does not.
#[test]
#[ignore = "needs root"]
fn a_child_of_an_heir_has_its_own_memory() {
    require_root();
    let first = free_pid(4);
    let rw = vma::READ | vma::WRITE | vma::MAY_WRITE;
    let mut tree = image(first);
    add_vma(&mut tree.processes[0], 0x40_0000, 16, rw);
    add_vma(&mut tree.processes[0], 0x50_0000, 16, rw);
    for (pid, parent) in [(first + 1, first), (first + 2, first + 1)] {
        let mut child = image(pid).processes.remove(0);
        child.process.parent_pid.set(parent);
        child.process.group.set(first);
        child.process.session.set(first);
        tree.processes.push(child);
    }
    let [_, heir, other] = &mut tree.processes[..] else {
        panic!("three processes");
    };
    heir.inherited = Some(Vec::new());
    add_vma(heir, 0x40_0000, 16, rw);
    add_vma(heir, 0x60_0000, 1, rw);
    add_vma(other, 0x40_0000, 8, vma::READ);
    add_vma(other, 0x70_0000, 1, rw);
    let mut vessel = built(&tree, &SpawnOptions::default());
    vessel.finish(&tree).expect("finish");
}
