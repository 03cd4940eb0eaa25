// SPDX-License-Identifier: GPL-2.0
//! Surveys a file while its process reuses the file descriptor number.

use crate::files::ownership;
use crate::ghost_files;
use nix::fcntl::fcntl;
use nix::fcntl::FcntlArg;
use pmig_files::held::duplicate;
use pmig_files::held::open_again;
use pmig_files::manifest;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::tree::Tree;
use pmig_proto::CopyMode;
use pmig_sys::file;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::xattr;
use pmig_wire::file::FileKind;
use std::fs;
use std::fs::File;
use std::fs::Permissions;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::thread;

/// Above what other tests use, and below the usual limit.
const NUMBER: u32 = 1017;

fn create(path: &Path, text: &str, mode: u32) -> File {
    fs::write(path, text).expect("written");
    fs::set_permissions(path, Permissions::from_mode(mode)).expect("set");
    let file = File::open(path).expect("open");
    xattr::set(file.as_fd(), c"user.note", text.as_bytes()).expect("set");
    file
}

/// Surveys the file, and returns whether its attributes, its data and a duplicate were each reached.
fn survey(mut tree: Tree) -> [bool; 3] {
    let (own, mode) = (std::process::id(), CaptureMode::Running);
    ownership::describe(&mut tree).expect("described");
    let modes: Vec<u32> = tree.access.iter().map(|one| one.mode.get()).collect();
    assert_eq!(modes, [0o640]);
    manifest::describe(&mut tree, CopyMode::Update, mode).expect("described");
    let bytes: Vec<u64> = tree.contents.iter().map(|one| one.bytes.get()).collect();
    assert!(matches!(bytes[..], [1..=0xffff]), "{bytes:?}");
    ghost_files::xattr::describe(&mut tree, mode).expect("described");
    for one in &tree.attributes {
        let value = one.value.as_deref().map(String::from_utf8_lossy);
        assert_eq!(
            (&*String::from_utf8_lossy(&one.name), value.as_deref()),
            ("user.note", Some("page"))
        );
    }
    let of = &tree.files[0];
    let file = open_again(of, &procfs::path::fd(own, NUMBER)).ok();
    let data = file.map(|file| io::read_to_string(file).expect("read"));
    assert!(data.as_deref().is_none_or(|data| data == "page"));
    let copy = duplicate(of, (own, NUMBER), mode)
        .unless_gone()
        .expect("an answer");
    let inode = copy.map(|copy| file::status_of(copy.as_fd()).expect("a status").inode);
    assert!(inode.is_none_or(|inode| of.file.inode == inode));
    [!tree.attributes.is_empty(), data.is_some(), inode.is_some()]
}

#[test]
fn a_survey_sees_only_the_recorded_file_while_its_number_is_reused() {
    let directory = pmig_fixtures::directory();
    let path = directory.path().join("page");
    let files: [OwnedFd; 4] = [
        create(&path, "page", 0o640).into(),
        UnixDatagram::unbound().expect("a socket").into(),
        file::pipe().expect("a pipe").0,
        create(&directory.path().join("other"), "", 0o600).into(),
    ];
    let mut tree = pmig_fixtures::image(std::process::id());
    let user = tree.processes[0].threads[0]
        .credentials
        .as_mut()
        .expect("credentials");
    user.credentials.fsuid.set(1000);
    let id = pmig_fixtures::add_file(
        &mut tree,
        FileKind::Regular,
        &path,
        pmig_wire::file::open::READ,
    );
    pmig_fixtures::add_descriptor(&mut tree.processes[0], NUMBER, id, 0);
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let surveys = scope.spawn(|| {
            // Until each step has both missed and reached the file often.
            let mut counts = [[0; 2]; 3];
            while counts.iter().flatten().any(|count| *count < 200)
                && !is_done.load(Ordering::Relaxed)
            {
                for (count, is_reached) in counts.iter_mut().zip(survey(tree.clone())) {
                    count[usize::from(is_reached)] += 1;
                }
            }
        });
        for file in files.iter().cycle().take_while(|_| !surveys.is_finished()) {
            let number = fcntl(file, FcntlArg::F_DUPFD_CLOEXEC(NUMBER as i32));
            is_done.store(number != Ok(NUMBER as i32), Ordering::Relaxed);
            assert_eq!(number, Ok(NUMBER as i32));
            (0..200).for_each(|_| std::hint::spin_loop());
            nix::unistd::close(NUMBER as i32).expect("closed");
        }
    });
}
