// SPDX-License-Identifier: GPL-2.0
//! The names that scripts use, and the requests, exit codes and `--json` output of verbs, against a mock agent.

use super::file;
use super::messages;
use super::messages::relay_failure;
use crate::golden;
use crate::samples;
use crate::v0_3;
use crate::v0_3::verbs::check_file;
use crate::v0_3::verbs::frame;
use crate::verbs::Host;
use clap::CommandFactory;
use pmig_agent::api::*;
use pmig_core::obstacle;
use pmig_ctl::cli::Cli;
use pmig_proto::HomeMode;

/// Compares the output of `command` with the file of its verb, and its requests with those of `exchanges`.
fn check<const N: usize>(command: &str, exchanges: [(Request, Reply); N], variable: &[&str]) {
    let verb = command.split(' ').next().expect("a verb");
    let file = file(&format!("verbs/{verb}.json"));
    let exchanges = exchanges.map(|(request, reply)| (request, frame(reply)));
    let (expected, replies): (Vec<_>, Vec<_>) = exchanges.into_iter().unzip();
    let requests = check_file(&Host::new(), &file, command, replies, variable);
    assert_eq!(requests, expected, "{command}");
}

#[test]
fn no_verb_flag_or_obstacle_code_is_lost() {
    let mut lines = Vec::new();
    v0_3::names::list("pmigctl", &Cli::command(), &mut lines);
    golden::assert_includes(&file("names/command-line.txt"), &lines);
    let codes: Vec<_> = obstacle::all().map(|kind| kind.code.to_owned()).collect();
    golden::assert_includes(&file("names/obstacles.txt"), &codes);
}

#[test]
fn relay_failures_keep_their_keys() {
    let reply = || Reply::RelayFailures(vec![relay_failure()]);
    let status = (Request::Status, Reply::Status(samples::status(false)));
    check("status", [status, (Request::RelayFailures, reply())], &[]);
    let ties = (Request::Ties, Reply::Ties(v0_3::samples::ties()));
    check("ties", [ties, (Request::RelayFailures, reply())], &[]);

    let mut report = samples::report();
    report.notes.push("relay failure: message".into());
    let migrate = (messages::migrate(HomeMode::Always), Reply::Migrated(report));
    check("migrate --home=always container:web node2", [migrate], &[]);

    let host = Host::new().with_agent([Reply::Event(Event::RelayFailure(relay_failure()))]);
    host.check_file(&file("verbs/events.json"), "events", &["message"]);
}

#[test]
fn a_recall_keeps_its_keys() {
    let recall = (Request::Recall, messages::recalled());
    check("undrain --recall", [recall], &[]);
}

#[test]
fn a_self_test_keeps_its_keys() {
    check("doctor --self-test", [], &["system", "checks"]);
}
