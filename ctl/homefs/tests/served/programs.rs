// SPDX-License-Identifier: GPL-2.0
//! Programs that a client runs, and their writers at home.

use crate::until;
use crate::Served;
use std::fs;
use std::fs::File;
use std::io::ErrorKind;
use std::io::Read;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::process::Child;
use std::process::Command;
use std::thread;

/// Returns why a file at home cannot be opened for writing.
fn write_error(rig: &Served, name: &str) -> Option<ErrorKind> {
    let file = File::options().write(true).open(rig.home.join(name));
    file.err().map(|error| error.kind())
}

/// Starts a script that echoes its input, and waits until it does.
fn start_echo(rig: &Served, script: &str) -> Child {
    let mut child = rig.spawn(script);
    let input = child.stdin.as_mut().expect("a pipe");
    input.write_all(b".").expect("written");
    let output = child.stdout.as_mut().expect("a pipe");
    output.read_exact(&mut [0]).expect("echoed");
    child
}

#[test]
#[ignore = "needs root"]
fn a_running_program_cannot_be_overwritten_at_home() {
    let mut view = Served::view_of("cp /usr/bin/cat cat");
    let [mut first, mut second] = [(); 2].map(|()| start_echo(&view, "exec /cat"));
    assert!(first.wait().expect("a status").success());
    // Its answer follows the close.
    view.run("ls /");
    assert_eq!(
        write_error(&view, "cat"),
        Some(ErrorKind::ExecutableFileBusy)
    );
    assert_eq!(
        nix::unistd::truncate(&view.home.join("cat"), 0),
        Err(nix::errno::Errno::ETXTBSY)
    );
    let at_home = Command::new(view.home.join("cat"))
        .arg("/dev/null")
        .status();
    assert!(at_home.expect("started").success());
    assert_eq!(
        fs::read(view.home.join("cat")).ok(),
        fs::read("/usr/bin/cat").ok()
    );

    view.0.reboot(|| ());
    assert_eq!(
        write_error(&view, "cat"),
        Some(ErrorKind::ExecutableFileBusy)
    );
    assert!(second.wait().expect("a status").success());
    until(|| write_error(&view, "cat").is_none());

    let _writer = File::options()
        .write(true)
        .open(view.home.join("cat"))
        .expect("opened");
    assert_eq!(
        view.python("print(fails(lambda: os.execv('/cat', ['cat'])))"),
        "ETXTBSY\n"
    );
}

#[test]
#[ignore = "needs root"]
fn a_running_program_is_read_at_home_while_its_writers_are_denied() {
    let view = Served::view_of("cp /usr/bin/cat cat");
    let (mut job, path) = (start_echo(&view, "exec /cat"), view.home.join("cat"));
    let errors = |is_writer: bool, flags: i32| {
        let mut options = File::options();
        options.read(true).write(is_writer).custom_flags(flags);
        (0..300).filter(|_| options.open(&path).is_err()).count()
    };
    thread::scope(|scope| {
        scope.spawn(|| assert_eq!(errors(true, 0), 300));
        assert_eq!(errors(false, 0), 0);
    });
    assert_eq!(errors(false, libc::O_TRUNC), 300);
    assert!(job.wait().expect("a status").success());
}

#[test]
#[ignore = "needs root"]
fn a_job_overwrites_its_program_as_soon_as_that_has_ended() {
    let view = Served::view();
    let script = "for name in $(seq 20); do cp /usr/bin/echo /new; /new -n .; done";
    assert_eq!(view.run(script), ".".repeat(20));
}

#[test]
#[ignore = "needs root"]
fn a_restore_protects_its_programs_and_no_scripts() {
    let rig = Served::with(|setup| setup.twin = Some("none"));
    rig.at_home("cp /usr/bin/cat program; echo '#!/bin/sh' >script; chmod +x script");
    let mut job = start_echo(&rig, "exec cat 3<program 4<script");
    assert_eq!(
        ["program", "script"].map(|name| write_error(&rig, name)),
        [Some(ErrorKind::ExecutableFileBusy), None]
    );
    assert!(job.wait().expect("a status").success());
    until(|| write_error(&rig, "program").is_none());
}
