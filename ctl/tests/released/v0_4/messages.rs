// SPDX-License-Identifier: GPL-2.0
//! The frames between agents, and between pmigctl and its agent.

use super::file;
use crate::golden;
use crate::messages::Frames;
use crate::samples::failure;
use crate::samples::id;
use crate::v0_3::messages::add_answer;
use crate::v0_3::messages::assert_facts;
use crate::v0_3::messages::assert_failures;
use crate::v0_3::messages::CODES;
use crate::v0_3::samples;
use pmig_agent::api::*;
use pmig_proto::*;
use pmig_state::compat::facts::HostFacts;

pub(super) fn relay_failure() -> RelayFailure {
    RelayFailure {
        time: 1_700_000_000,
        migration: id(1),
        pid: 1101,
        message: "message".into(),
    }
}

pub(super) fn recalled() -> Reply {
    let job = |pid, result| Recalled {
        pid,
        host: "node2".into(),
        result,
    };
    Reply::Recalled(vec![job(1201, Ok(1202)), job(1203, Err(failure()))])
}

pub(super) fn migrate(home: HomeMode) -> Request {
    Request::MigrateWith(samples::migrate("node2"), samples::options(home, &[]))
}

#[test]
fn messages_between_agents_keep_their_bytes() {
    let mut frames = Frames::default();
    for (label, purpose) in [
        ("recall", Purpose::Recall(id(1))),
        ("direct", Purpose::Direct(id(2), 1001)),
    ] {
        let hello = Hello {
            agent: "0.4.0+712.g0123abcd".into(),
            purpose,
            journal: JournalId(u64::MAX - 1),
            port: 7001,
            facts: vec![1, 2],
            revoked: vec![3],
        };
        frames.add(label, hello);
    }
    add_answer(&mut frames, "recalled", crate::samples::report());
    golden::assert_lines(&file("messages/peers.txt"), &frames.0);
}

#[test]
fn local_messages_keep_their_bytes() {
    let mut frames = Frames::default();
    frames.add("always", migrate(HomeMode::Always));
    frames.add("temporary", migrate(HomeMode::Temporary));
    let request = Request::MigrateWithoutView(samples::migrate("node2"));
    frames.add("without-view", request);
    frames.add("failures", Request::RelayFailures);
    frames.add("failures", Reply::RelayFailures(vec![relay_failure()]));
    frames.add("event", Reply::Event(Event::RelayFailure(relay_failure())));
    frames.add("recall", Request::Recall);
    frames.add("recalled", recalled());
    golden::assert_lines(&file("messages/local.txt"), &frames.0);
}

#[test]
fn failures_keep_their_bytes_names_and_exit_codes() {
    assert_failures(&file("messages/failures.txt"), &[FailureCode::ALL[CODES]]);
}

/// Each flag is set in one element.
#[test]
fn host_facts_keep_their_keys() {
    let facts = |flag| HostFacts {
        has_view: flag == 0,
        knows_engines: flag == 1,
        knows_system_containers: flag == 2,
        knows_rootless_containers: flag == 3,
        ..crate::messages::facts()
    };
    assert_facts(&file("messages/facts.json"), &[0, 1, 2, 3].map(facts));
}
