// SPDX-License-Identifier: GPL-2.0
//! Workloads that belong together end up on one host.

use crate::common::request;
use crate::common::*;
use pmig_agent::api::migrate::Migrated;
use pmig_agent::fake::FakeMachine;
use pmig_net::cancel::Cancel;
use pmig_net::transport::memory::Network;
use pmig_proto::Owner;
use pmig_proto::Side;

const MEMBER: u64 = 0x960;

/// Returns two hosts. The first has the group of `w50`, `w51` and so on.
fn hosts(size: u32) -> [Host; 2] {
    let network = Network::default();
    let hosts = ["a", "b"].map(|name| {
        let mut host = Host::new(&network, name, &[]);
        host.kill();
        host.start_on(
            FakeMachine::new(host.fake.clone()).with_state(host.dir.path()),
            &[],
        );
        host
    });
    let pids = Vec::from_iter(50..50 + size);
    for pid in &pids {
        hosts[0].fake.start(*pid, MEMBER);
    }
    hosts[0].machine.form_group(&pids);
    hosts
}

fn settled(case: &str, [a, b]: &[Host; 2]) -> [usize; 2] {
    settle(case, a, b);
    [a, b].map(|host| host.fake.running(MEMBER))
}

#[test]
#[ignore = "needs root"]
fn a_group_may_exceed_the_limit_of_migrations_and_each_member_is_reported() {
    let size = options().max_migrations + 2;
    let hosts = hosts(size as u32);
    let migrated = hosts[0]
        .agent
        .migrate(&request(53, "b"), &Cancel::new(), &drop);
    let Migrated {
        report, members, ..
    } = migrated.expect("moved");
    assert_eq!((report.pid, settled("moved", &hosts)), (53, [0, size]));
    for name in (50..50 + size).map(|pid| format!("w{pid}")) {
        assert!(
            members
                .iter()
                .any(|(member, pid)| *member == name && *pid != 0),
            "{members:?}"
        );
        let mut added = report
            .obstacles
            .iter()
            .filter(|note| note.code == "member-added");
        assert_eq!(
            added.any(|note| note.message == format!("{name} (it is connected) moves too")),
            name != "w53"
        );
    }
}

#[test]
#[ignore = "needs root"]
fn all_stay_if_a_step_of_one_fails() {
    for (host, step) in [
        (0, "freeze"),
        (0, "capture"),
        (0, "send"),
        (1, "build"),
        (1, "finish"),
        (1, "commit"),
        (0, "commit"),
    ] {
        let hosts = hosts(3);
        hosts[host].machine.fail_once(step);
        let failure = hosts[0].migrate(51, "b").expect_err(step);
        assert!(
            failure.message.starts_with("w5") && failure.message.contains(&format!("{step} fails")),
            "{failure}"
        );
        assert_eq!(
            (failure.owner, settled(step, &hosts)),
            (Owner::SourceRunning, [3, 0])
        );
    }
}

#[test]
fn each_refusal_names_its_member() {
    let hosts = hosts(2);
    hosts[1]
        .machine
        .add_obstacle("data-in-use", Side::Destination);
    let failure = hosts[0].migrate(50, "b").expect_err("refused");
    let refusals = failure
        .obstacles
        .iter()
        .filter(|obstacle| obstacle.refuses());
    let mut names = Vec::from_iter(refusals.map(|refusal| &refusal.message[..4]));
    names.sort_unstable();
    assert_eq!(names, ["w50:", "w51:"]);
    assert!(failure
        .obstacles
        .iter()
        .any(|note| note.code == "member-added"));
    assert_eq!(settled("refused", &hosts), [2, 0]);
}
