// SPDX-License-Identifier: GPL-2.0
//! The containers of a pod end up on one host.

use crate::common::*;
use pmig_agent::fake::FakeMachine;
use pmig_agent::journal::Journal;
use pmig_core::commit::State;
use pmig_net::transport::memory::Network;
use pmig_proto::Decision;
use pmig_proto::FailureCode;
use pmig_proto::Owner;

const POD: [u32; 3] = [50, 51, 52];
const MEMBER: u64 = 0x90d;

fn hosts(faults: &[&str]) -> (Network, Host, Host) {
    let (network, a, b) = two_hosts(&[], faults);
    for pid in POD {
        a.fake.start(pid, MEMBER);
    }
    a.machine.form_pod(&POD);
    (network, a, b)
}

/// Returns how many members run on each host in the end.
fn settled(a: &Host, b: &Host) -> [usize; 2] {
    settle("pod", a, b);
    [a, b].map(|host| host.fake.running(MEMBER))
}

/// Kills the destination's agent after the commit, before any member runs.
fn crashed() -> (Network, Host, Host) {
    let (network, a, mut b) = hosts(&["destination:thaw:begin:kill"]);
    assert_eq!(
        a.migrate(POD[0], "b").expect_err("in doubt").owner,
        Owner::Unknown
    );
    b.kill();
    assert_eq!(b.fake.running(MEMBER), 0);
    (network, a, b)
}

fn in_doubt(host: &Host) -> Vec<String> {
    let all = host.agent.status().expect("a status").in_doubt;
    all.iter()
        .map(|doubt| doubt.migration.to_string())
        .collect()
}

#[test]
fn all_stay_if_one_cannot_be_prepared() {
    let (_network, a, b) = hosts(&[]);
    b.machine.fail_once("prepare-thaw");
    let failure = a.migrate(POD[1], "b").expect_err("stayed");
    assert!(failure.message.contains("prepare-thaw fails"), "{failure}");
    assert_eq!(settled(&a, &b), [3, 0]);
    assert_eq!(a.migrate(POD[1], "b").expect("moved").pid, POD[1]);
    assert_eq!(settled(&a, &b), [0, 3]);
}

#[test]
fn one_that_cannot_be_thawed_at_once_follows_the_others() {
    let (_network, a, b) = hosts(&[]);
    b.machine.fail_once("thaw");
    a.migrate(POD[0], "b").expect("moved");
    assert_eq!(settled(&a, &b), [0, 3]);
}

#[test]
fn the_next_agent_thaws_all_or_none() {
    for (step, expected) in [("prepare-thaw", [3, 0]), ("thaw", [0, 3])] {
        let (_network, a, mut b) = crashed();
        let machine = FakeMachine::new(b.fake.clone());
        machine.fail_once(step);
        b.start_on(machine, &[]);
        assert_eq!(settled(&a, &b), expected, "{step}");
    }
}

#[test]
fn the_next_agent_knows_that_one_was_given_up() {
    let (_network, a, mut b) = crashed();
    let journal = Journal::open(b.dir.path()).expect("a journal");
    let (migration, mut entry) = journal.entries().remove(0);
    entry.state = State::Aborted;
    journal.write(migration, entry).expect("written");
    // Each start compacts the journal.
    Journal::open(b.dir.path()).expect("a journal");
    b.start(&[]);
    assert_eq!(settled(&a, &b), [3, 0]);
}

#[test]
fn an_administrator_starts_all_without_the_source() {
    let (_network, mut a, mut b) = crashed();
    a.kill();
    b.start(&[]);
    b.agent
        .resolve(&in_doubt(&b)[0], Decision::RunHere)
        .expect("resolved");
    assert_eq!(b.fake.running(MEMBER), 3);
}

#[test]
fn an_administrator_gives_back_what_can_never_be_thawed() {
    let (_network, a, b) = hosts(&[]);
    b.machine.fail_always("thaw");
    assert_eq!(
        a.migrate(POD[0], "b").expect_err("in doubt").owner,
        Owner::Unknown
    );
    wait_until("all are in doubt", || in_doubt(&b).len() == 3);
    for decision in [Decision::RunHere, Decision::KillHere] {
        let refusal = a
            .agent
            .resolve(&in_doubt(&a)[0], decision)
            .expect_err("the destination has not given up");
        assert_eq!(refusal.code, FailureCode::NotResolvable);
    }
    b.agent
        .resolve(&in_doubt(&b)[0], Decision::KillHere)
        .expect("resolved");
    assert_eq!(settled(&a, &b), [3, 0]);
}
