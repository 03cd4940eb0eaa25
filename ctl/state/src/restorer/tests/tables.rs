// SPDX-License-Identifier: GPL-2.0
//! Tests unshared and shared `files_struct` and `fs_struct`. The module is not loaded, so only the records for it are
//! checked.

use crate::restorer::testing::*;
use pmig_fixtures::*;
use pmig_image::fdtable::UnsharedThread;
use pmig_image::tree::Tree;
use pmig_vessels::spawn_options::SpawnOptions;
use pmig_wire::file::open;
use pmig_wire::file::Descriptor;
use pmig_wire::file::FileKind;
use pmig_wire::file::DESCRIPTOR_CLOEXEC;
use pmig_wire::record::Reader;
use pmig_wire::thread::Apart;
use std::fs;
use std::path::Path;
use std::path::PathBuf;
use zerocopy::FromZeros;

/// Returns each thread that is to share, with the first that has its fd table.
fn shares(vessel: &Vessel, tree: &Tree) -> Vec<[u32; 2]> {
    let records = vessel.0.shares(tree).expect("all are there");
    Reader::new(&records)
        .map(|record| {
            let record = record.expect("a record");
            let (one, _) = record.parse::<Apart>().expect("one of a thread");
            [one.tid, one.descriptors].map(|tid| tid.get())
        })
        .collect()
}

/// Returns the fds of a thread and their paths.
fn descriptors(tid: u32) -> Vec<(u32, PathBuf)> {
    let entries = fs::read_dir(format!("/proc/{tid}/fd")).expect("fd");
    let mut all: Vec<(u32, PathBuf)> = entries
        .map(|entry| {
            let entry = entry.expect("entry");
            let number = entry.file_name().to_string_lossy().parse();
            let link = fs::read_link(entry.path()).expect("link");
            (number.expect("a number"), link)
        })
        .collect();
    all.sort();
    all
}

fn add_unshared(
    tree: &mut Tree,
    (tid, descriptors, directories): (u32, u32, u32),
    file: u32,
    here: u32,
) {
    let mut apart = Apart::new_zeroed();
    apart.tid.set(tid);
    apart.descriptors.set(descriptors);
    apart.directories.set(directories);
    if directories == tid {
        apart.working_directory.set(here);
        apart.umask.set(0o71);
    }
    let mut own = Vec::new();
    if descriptors == tid {
        let mut descriptor = Descriptor::new_zeroed();
        descriptor.fd.set(3);
        descriptor.file.set(file);
        own.push(descriptor);
    }
    tree.processes[0].apart.push(UnsharedThread {
        apart,
        descriptors: own,
        locks: Vec::new(),
    });
}

#[test]
#[ignore = "needs root"]
fn threads_have_tables_of_their_own() {
    require_root();
    let pid = free_pid(6);
    let mut tree = image(pid);
    add_threads(&mut tree.processes[0], pid + 1..pid + 6);
    let directory = directory();
    let read = open::READ;
    let mut files = Vec::new();
    let mut paths = Vec::new();
    for name in ["common", "own", "other"] {
        let path = directory.path().join(name);
        fs::write(&path, name).expect("write");
        files.push(add_file(&mut tree, FileKind::Regular, &path, read));
        paths.push(path);
    }
    let here = add_file(&mut tree, FileKind::Directory, directory.path(), read);
    let [common, own, other] = files[..] else {
        panic!("three files");
    };
    add_descriptor(&mut tree.processes[0], 3, common, 0);
    // `a` has its own files, `b` shares them and has its own fs, `c` shares that fs, and `d` has both of its own.
    let [a, b, c, d, e] = [1, 2, 3, 4, 5].map(|index| pid + index);
    for (thread, file) in [
        ((a, a, 0), own),
        ((b, a, b), own),
        ((c, c, b), other),
        ((d, d, d), own),
    ] {
        add_unshared(&mut tree, thread, file, here);
    }
    let mut vessel = built(&tree, &SpawnOptions::default());
    vessel.finish(&tree).expect("finish");
    assert_eq!(shares(&vessel, &tree), [[b, a], [e, pid]]);
    for (tid, file) in [(pid, 0), (a, 1), (c, 2), (d, 1)] {
        assert_eq!(descriptors(tid), [(3, paths[file].clone())], "{tid}");
    }
    // Until the module runs, `c` has the process's `fs_struct`.
    for tid in pid..=e {
        let is_common = ![b, d].contains(&tid);
        let place = fs::read_link(format!("/proc/{tid}/cwd")).expect("cwd");
        assert_eq!(place != directory.path(), is_common, "{tid}");
        let umask = if is_common { "0022" } else { "0071" };
        assert_eq!(status(tid, "Umask:"), umask, "{tid}");
    }
}

#[test]
#[ignore = "needs root"]
fn processes_share_with_others_than_their_parents() {
    require_root();
    let pid = free_pid(5);
    let mut tree = image(pid);
    let null = Path::new("/dev/null");
    let null = add_file(&mut tree, FileKind::MemoryDevice, null, open::READ);
    add_descriptor(&mut tree.processes[0], 5, null, 0);
    // A grandchild shares with the root, and two other children share with each other.
    for (child, parent, shares) in [
        (pid + 1, pid, 0),
        (pid + 2, pid + 1, pid),
        (pid + 3, pid, 0),
        (pid + 4, pid, pid + 3),
    ] {
        let mut own = image(child).processes.remove(0);
        own.process.parent_pid.set(parent);
        own.process.parent_tid.set(parent);
        own.process.group.set(pid);
        own.process.session.set(pid);
        own.sharing.descriptors.set(shares);
        if child == pid + 3 {
            add_descriptor(&mut own, 7, null, 0);
        }
        tree.processes.push(own);
    }
    let mut vessel = built(&tree, &SpawnOptions::default());
    vessel.finish(&tree).expect("finish");
    let wanted = [[pid + 2, pid], [pid + 4, pid + 3]];
    assert_eq!(shares(&vessel, &tree), wanted);
    let numbers = |pid| -> Vec<u32> { descriptors(pid).iter().map(|(fd, _)| *fd).collect() };
    assert_eq!(
        [pid, pid + 1, pid + 3].map(numbers),
        [vec![5], vec![], vec![7]]
    );
}

#[test]
#[ignore = "needs root"]
fn no_process_copies_the_files_of_the_others() {
    require_root();
    // Dense, with threads, with gaps, and with no fd at all.
    let all: [(u32, u32, Vec<u32>); 5] = [
        (0, 0, (0..300).collect()),
        (0, 2, (0..400).collect()),
        (0, 0, vec![0, 1, 4, 5, 40]),
        (1, 0, vec![3]),
        (3, 0, vec![]),
    ];
    for is_prebuilt in [false, true] {
        let (root, directory) = (free_pid(8), directory());
        let path = |pid: u32, fd: u32| directory.path().join(format!("{pid}.{fd}"));
        let mut tree = Tree::default();
        for (pid, (parent, threads, fds)) in (root..).zip(&all) {
            let mut own = image(pid).processes.remove(0);
            if pid != root {
                own.process.parent_pid.set(root + parent);
                own.process.parent_tid.set(root + parent);
            }
            own.process.group.set(root);
            own.process.session.set(root);
            add_threads(&mut own, root + 5..root + 5 + threads);
            for fd in fds {
                fs::write(path(pid, *fd), "").expect("write");
                let file = add_file(&mut tree, FileKind::Regular, &path(pid, *fd), open::READ);
                add_descriptor(&mut own, *fd, file, fd % 2 * DESCRIPTOR_CLOEXEC);
            }
            tree.processes.push(own);
        }
        let mut vessel = vessel(&tree, &SpawnOptions::default());
        if is_prebuilt {
            vessel.0.preopen(&tree).expect("preopened");
            vessel.0.prebuild_processes(&tree).expect("prebuilt");
        }
        vessel.build(&tree).expect("built");
        vessel.finish(&tree).expect("finished");
        for (pid, (_, _, fds)) in (root..).zip(&all) {
            let wanted: Vec<_> = fds.iter().map(|fd| (*fd, path(pid, *fd))).collect();
            assert_eq!(descriptors(pid), wanted);
            for fd in fds {
                let info = fs::read_to_string(format!("/proc/{pid}/fdinfo/{fd}")).expect("fdinfo");
                let flags = info.lines().find_map(|line| line.strip_prefix("flags:\t"));
                let flags = i32::from_str_radix(flags.expect("flags"), 8).expect("octal");
                assert_eq!(flags & libc::O_CLOEXEC != 0, fd % 2 == 1, "fd {fd}");
            }
            // A table never shrinks, so a copy of the fdstore would show.
            let size: usize = status(pid, "FDSize:").parse().expect("a number");
            assert!(size < tree.files.len(), "{size} slots");
        }
        vessel.kill();
    }
}
