// SPDX-License-Identifier: GPL-2.0
//! Tests that a capture without file descriptors fails, and does not find that nothing is there.

use pmig_compat::kernel_features;
use pmig_compat::vdso_code::Code;
use pmig_files::manifest;
use pmig_files::stale_copies;
use pmig_files::trees::restore::written_files_except;
use pmig_host::addresses;
use pmig_host::namespaces::HostNamespaces;
use pmig_host::process_tree;
use pmig_host::report::Report;
use pmig_image::capture_mode::CaptureMode;
use pmig_proto::CopyMode;
use pmig_resources::files::ownership;
use pmig_resources::membership;
use pmig_resources::namespaces;
use pmig_resources::sysctls;
use pmig_resources::sysv;
use pmig_sys::process;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use std::env;
use std::fmt::Debug;
use std::os::fd::AsRawFd;
use std::process::Command;

const IS_ALONE: &str = "PMIG_TEST_IS_ALONE";

#[track_caller]
fn assert_emfile<T: Debug, E: Debug>(result: Result<T, E>) {
    let text = format!("{:?}", result.expect_err("an error"));
    assert!(text.contains(&format!("code: {}", libc::EMFILE)), "{text}");
}

fn capture_without_file_descriptors() {
    let own = std::process::id();
    let file = tempfile::NamedTempFile::new().expect("a file");
    let mut tree = pmig_fixtures::image(own);
    tree.processes[0].namespaces = HostNamespaces::own().into();
    let user = tree.processes[0].threads[0]
        .credentials
        .as_mut()
        .expect("credentials");
    user.credentials.fsuid.set(1000);
    let id = pmig_fixtures::add_file(&mut tree, FileKind::Regular, file.path(), open::READ);
    pmig_fixtures::add_descriptor(&mut tree.processes[0], file.as_raw_fd() as u32, id, 0);
    let resource = linux_raw_sys::general::RLIMIT_NOFILE;
    let (_, hard) = process::limit(0, resource).expect("a limit");
    process::set_limit(0, resource, 0, hard).expect("set");

    assert!(!process_tree::is_ending(own));
    assert!(!namespaces::capture::is_below(own, &[]));
    assert_emfile(process_tree::below(&[own]));
    assert_emfile(namespaces::capture::stranger(own, "mnt", &[]));
    assert_emfile(sysctls::settings(&["kernel/shmmax".to_owned()]));
    assert_emfile(sysv::capture::describe(&mut tree, CaptureMode::Frozen));
    assert_emfile(membership::autogroup::of("self"));
    assert_emfile(stale_copies::capture::follow(&mut tree));
    assert_emfile(manifest::describe(
        &mut tree,
        CopyMode::Update,
        CaptureMode::Running,
    ));
    assert_emfile(ownership::describe(&mut tree));
    assert_emfile(written_files_except(&[], &[]));
    assert_emfile(process::possible_cpus());
    assert_emfile(pmig_host::process::own_pid_of(std::process::id()));
    assert_emfile(pmig_host::process_tree::resident_bytes(std::process::id()));
    assert_emfile(addresses::interface_index(b"lo"));
    assert_emfile(addresses::interface_name(1));
    assert_emfile(Code::own());
    assert_emfile(kernel_features::probe());
    for feature in [
        kernel_features::PASS_RIGHTS,
        kernel_features::PIDFD_STATUS,
        kernel_features::THP_IF_ADVISED,
    ] {
        let mut report = Report::default();
        assert!(!feature.require(true, &mut report));
        let codes: Vec<_> = report.0.iter().map(|finding| finding.code).collect();
        assert_eq!(codes, ["check-failed"]);
    }

    // No error is cached, and absence is no error.
    process::set_limit(0, resource, hard, hard).expect("set");
    assert!(Code::own().expect("read").is_some());
    (kernel_features::PASS_RIGHTS.is_here)().expect("probed");
    let indexes = [&b"lo"[..], b"absent"].map(addresses::interface_index);
    assert_eq!(indexes.map(Result::unwrap), [Some(1), None]);
    let names = [1, u32::MAX].map(addresses::interface_name);
    assert_eq!(names.map(Result::unwrap), [Some(b"lo".to_vec()), None]);
}

#[test]
fn emfile_is_not_taken_for_absence() {
    // The limit applies to the whole process.
    if env::var_os(IS_ALONE).is_some() {
        return capture_without_file_descriptors();
    }
    let output = Command::new(env::current_exe().expect("a program"))
        .arg("emfile_is_not_taken_for_absence")
        .env(IS_ALONE, "1")
        .output()
        .expect("started");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains(" 1 passed; 0 failed"), "{text}");
}
