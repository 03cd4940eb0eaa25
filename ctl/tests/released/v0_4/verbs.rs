// SPDX-License-Identifier: GPL-2.0
//! The requests, exit codes and `--json` output of verbs, against a mock agent.

use super::file;
use crate::samples;
use crate::v0_3;
use crate::v0_3::verbs::check_file;
use crate::v0_3::verbs::frame;
use crate::verbs::Host;
use pmig_agent::api::migrate::Migrated;
use pmig_agent::api::RecallReport;
use pmig_agent::api::*;
use pmig_proto::HomeMode;
use pmig_proto::RelayFailure;

/// Compares the output of `command` with the file of its verb, and its requests with those of `exchanges`.
fn check<const N: usize>(command: &str, exchanges: [(Request, Reply); N], variable: &[&str]) {
    let verb = command.split(' ').next().expect("a verb");
    let file = file(&format!("verbs/{verb}.json"));
    let exchanges = exchanges.map(|(request, reply)| (request, frame(reply)));
    let (expected, replies): (Vec<_>, Vec<_>) = exchanges.into_iter().unzip();
    let requests = check_file(&Host::new(), &file, command, replies, variable);
    assert_eq!(requests, expected, "{command}");
}

fn relay_failure() -> RelayFailure {
    RelayFailure {
        time: 1_700_000_000,
        migration: samples::id(1),
        pid: 1101,
        message: "message".into(),
    }
}

fn recalled() -> Reply {
    let job = |pid, result| Recalled {
        name: String::new(),
        pid,
        host: "node2".into(),
        result,
    };
    let jobs = vec![job(1201, Ok(1202)), job(1203, Err(samples::failure()))];
    Reply::Recalled(RecallReport {
        jobs,
        ..RecallReport::default()
    })
}

fn migrate(home: HomeMode) -> Request {
    let mut request = v0_3::samples::migrate("node2");
    request.home = home;
    Request::Migrate(Box::new(request))
}

#[test]
fn relay_failures_keep_their_keys() {
    let reply = || Reply::RelayFailures(vec![relay_failure()]);
    let status = (Request::Status, Reply::Status(samples::status(false)));
    check("status", [status, (Request::RelayFailures, reply())], &[]);
    let ties = (Request::Ties, Reply::Ties(v0_3::samples::ties()));
    check("ties", [ties, (Request::RelayFailures, reply())], &[]);

    let migrated = Migrated {
        report: samples::report(),
        relay_failures: vec!["message".into()],
        ..Migrated::default()
    };
    let migrate = (migrate(HomeMode::Always), Reply::Migrated(migrated));
    check("migrate --home=always container:web node2", [migrate], &[]);

    let host = Host::new().with_agent([Reply::Event(Event::RelayFailure(relay_failure()))]);
    host.check_file(&file("verbs/events.json"), "events", &["message"]);
}

#[test]
fn a_recall_keeps_its_keys() {
    let recall = (
        Request::Recall {
            is_dry: false,
            accepted: Vec::new(),
        },
        recalled(),
    );
    check("undrain --recall", [recall], &[]);
}

#[test]
fn a_self_test_keeps_its_keys() {
    check("doctor --self-test", [], &["system", "checks"]);
}
