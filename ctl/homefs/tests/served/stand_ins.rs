// SPDX-License-Identifier: GPL-2.0
//! The processes that show those of a view on its home node.

use crate::rig::order;
use crate::until;
use crate::Served;
use crate::NOBODY;
use pmig_relay::files::StandIn;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Order;
use pmig_sys::process;
use pmig_sys::procfs::stat::Stat;
use std::os::fd::AsFd;
use std::os::unix::process::ExitStatusExt;
use std::process::Child;
use std::process::Command;

fn is_shown(pid: u32) -> bool {
    let shown = Command::new("ps")
        .args(["-o", "uid=,comm=,args=", "-p", &pid.to_string()])
        .output();
    let shown = String::from_utf8(shown.expect("started").stdout).expect("text");
    shown.split_whitespace().eq(["65534", "name", "one", "two"])
}

/// Returns a process of the view, and its frozen copy at home.
fn migrate(view: &Served) -> [Child; 2] {
    let (job, frozen) = (
        view.spawn("exec sleep 60"),
        Command::new("true").spawn().expect("started"),
    );
    let own = StandIn {
        pid: 7,
        host_pid: frozen.id(),
        name: b"name".to_vec(),
        arguments: b"one\0two\0".to_vec(),
        group: None,
        uids: [NOBODY; 3],
        gid: NOBODY,
    };
    order(&view.server, &Order::StandIns(vec![own]));
    let pidfd = process::pidfd_open(job.id()).expect("alive");
    mailbox::send(
        view.client.mailbox.as_fd(),
        &Order::Members(vec![7]),
        &[pidfd.as_fd()],
    )
    .expect("sent");
    view.run("ls /");
    [job, frozen]
}

#[test]
#[ignore = "needs root"]
fn a_stand_in_passes_on_the_signals_of_the_user_and_ends_with_its_process() {
    for signal in [libc::SIGTERM, libc::SIGKILL] {
        let view = Served::view();
        let [mut job, mut frozen] = migrate(&view);
        let pid = frozen.id();
        frozen.wait().expect("reaped");
        until(|| is_shown(pid));
        for (name, state) in [("STOP", 'T'), ("CONT", 'S')] {
            view.at_home(&format!("kill -{name} {pid}"));
            until(|| Stat::read(job.id()).expect("alive").state() == Some(state));
        }
        let kill = view
            .shell(&view.home, &format!("kill -{signal} {pid}"))
            .status();
        assert!(kill.expect("started").success());
        assert_eq!(job.wait().expect("a status").signal(), Some(signal));
        until(|| !process::is_pid_allocated(pid));
    }
}

#[test]
#[ignore = "needs root"]
fn a_homecoming_gets_the_pid_and_a_failed_one_leaves_the_stand_in() {
    let view = Served::view();
    let [mut job, mut frozen] = migrate(&view);
    let pid = frozen.id();
    frozen.wait().expect("reaped");
    until(|| is_shown(pid));
    let (lease, theirs) = mailbox::pair().expect("a pair");
    mailbox::send(
        view.server.mailbox.as_fd(),
        &Order::YieldPids,
        &[theirs.as_fd()],
    )
    .expect("sent");
    mailbox::receive::<()>(lease.as_fd()).expect("an answer");
    assert!(!process::is_pid_allocated(pid));
    drop((lease, theirs));
    until(|| is_shown(pid));
    view.run("ls /");
    assert_eq!(job.try_wait().expect("a status"), None);
    job.kill().and_then(|()| job.wait()).expect("killed");
}
