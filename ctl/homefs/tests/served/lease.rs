// SPDX-License-Identifier: GPL-2.0
//! The start of a server, and the lease with which it ends unless its migration has committed.

use crate::rig::order;
use crate::rig::spawn;
use crate::Served;
use pmig_relay::files::FileUser;
use pmig_relay::files::FilesSetup;
use pmig_relay::files::Suspended;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Order;
use pmig_relay::poll;
use pmig_relay::program::Spawned;
use std::fs::File;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;
use std::time::Instant;

/// Returns a socket that the server polls from now on, or `None` if it has ended.
fn polled_socket(server: &Spawned) -> Option<OwnedFd> {
    let (own, theirs) = mailbox::pair().expect("a pair");
    mailbox::send(server.mailbox.as_fd(), &Order::Yield, &[theirs.as_fd()]).ok()?;
    drop(theirs);
    let is_answered = poll::wait(&[own.as_fd()], Duration::from_secs(10)).expect("polled");
    (is_answered && mailbox::receive::<()>(own.as_fd()).is_ok()).then_some(own)
}

/// `poll` is not atomic: the commit and the end of the lease may both fall between its looks at two file descriptors.
#[test]
#[ignore = "needs root"]
fn a_server_that_polls_during_the_commit_outlives_its_lease() {
    let rig = Served::new();
    for delay in (0..400).step_by(4).map(Duration::from_micros) {
        let (server, mut child) = spawn(&rig.program);
        let (lease, theirs) = mailbox::pair().expect("a pair");
        let home = File::open(&rig.home).expect("opened").into();
        let setup = FilesSetup::Server(FileUser::default());
        server.start(setup, &[home, theirs]).expect("a server");
        let (_client, link) = UnixStream::pair().expect("a pair");
        mailbox::send(server.mailbox.as_fd(), &Order::Session(1), &[link.as_fd()]).expect("sent");
        // They make each `poll` slow.
        let _sockets: Vec<_> = (0..200).map(|_| polled_socket(&server)).collect();
        order(&server, &Order::StandIns(Vec::new()));
        let begin = Instant::now();
        while begin.elapsed() < delay {}
        order(&server, &Order::Keep(None));
        drop(lease);
        let is_alive = polled_socket(&server).is_some();
        child.kill().and_then(|()| child.wait()).expect("ended");
        assert!(is_alive, "it has ended, with a delay of {delay:?}");
    }
}

#[test]
#[ignore = "needs root"]
fn a_server_that_cannot_resume_says_why() {
    let rig = Served::new();
    let (server, mut child) = spawn(&rig.program);
    let home = File::open(&rig.home).expect("opened").into();
    let truncated = Suspended {
        user: FileUser::default(),
        state: Vec::new(),
    };
    let error = server
        .start(FilesSetup::Resumed(truncated), &[home])
        .expect_err("no state");
    child.wait().expect("ended");
    let cause = postcard::DecodeError::Pop(postcard::UnexpectedEnd);
    assert_eq!(error.to_string(), format!("it does not start: {cause}"));
}
