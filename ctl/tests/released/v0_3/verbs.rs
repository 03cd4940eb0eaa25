// SPDX-License-Identifier: GPL-2.0
//! The requests, exit codes and `--json` output of verbs and flags, against a mock agent. `checkpoints.rs` has `inspect`.

use super::file;
use super::samples;
use super::samples::Answer;
use crate::golden;
use crate::verbs::refuse_later_requests;
use crate::verbs::Host;
use crate::verbs::PROSE;
use pmig_agent::api::checkpoint::Place;
use pmig_agent::api::checkpoint::RestoreRequest;
use pmig_agent::api::cluster::Query;
use pmig_agent::api::Reply;
use pmig_agent::api::Request;
use pmig_drain::report::Outcome;
use pmig_proto::*;
use serde_json::json;
use std::fs;
use std::io;
use std::os::unix::net::UnixListener;
use std::process::Command;
use std::process::Stdio;
use std::sync::mpsc;
use std::thread;

pub(crate) fn frame(body: impl Body) -> Frame {
    Frame::of(&body).expect("encoded")
}

fn failed(code: FailureCode) -> Frame {
    frame(Reply::Failed(Failure::new(code, "message")))
}

/// Compares the output of `command` with `file`, while an agent answers each connection with the next of
/// `replies`. Returns the requests.
pub(crate) fn check_file(
    host: &Host,
    file: &str,
    command: &str,
    replies: impl Into<Vec<Frame>>,
    variable: &[&str],
) -> Vec<Request> {
    let listener = UnixListener::bind(host.state.path().join("agent.sock")).expect("bound");
    let ((sender, requests), replies) = (mpsc::channel(), replies.into());
    thread::spawn(move || {
        for reply in replies {
            let (mut stream, _) = listener.accept().expect("a client");
            let request = read_body(&mut stream).expect("a request");
            sender.send(request).expect("the test waits");
            reply.write(&mut stream).expect("sent");
            stream.shutdown(std::net::Shutdown::Write).expect("closed");
            // File descriptors may follow the request.
            drop(io::copy(&mut stream, &mut io::sink()));
        }
        refuse_later_requests(&listener);
    });
    host.check_file(file, command, variable);
    requests.try_iter().collect()
}

/// The same for `verbs/<name>.json`.
fn check_on(
    host: &Host,
    name: &str,
    command: &str,
    replies: impl Into<Vec<Frame>>,
    variable: &[&str],
) -> Vec<Request> {
    let file = file(&format!("verbs/{name}.json"));
    check_file(host, &file, command, replies, variable)
}

/// The same for a command that makes one request.
fn check(name: &str, command: &str, request: Request, reply: Frame) {
    let requests = check_on(&Host::new(), name, command, [reply], &[]);
    assert_eq!(requests, [request], "{command}");
}

#[test]
fn migrate() {
    let migrated = || frame(Reply::Migrated(samples::migrated()));
    let mut request = samples::migrate("node2");
    (request.copies, request.home) = (Some(CopyMode::Update), HomeMode::Never);
    request.copy_dirs.push("/data".into());
    let request = Request::Migrate(Box::new(request));
    let command = "migrate --home=never --copy-dir /data container:web node2";
    check("migrate", command, request, migrated());

    let mut request = samples::migrate("");
    request.placement = Some(samples::placement(false));
    let request = Request::Migrate(Box::new(request));
    let command = "migrate --to-best --where gpu,rack=2 container:web";
    check("migrate-to-best", command, request.clone(), migrated());
    let reply = failed(FailureCode::NoDestination);
    check("migrate-to-nowhere", command, request, reply);
}

/// An ancestor of pmigctl is refused without the module. The unit tests of `cmd/ranking.rs` have the key `hosts`.
#[test]
fn explain() {
    let variable = [&PROSE[..], &["pid", "name", "command", "resident_bytes"]].concat();
    let options = "--to-best --where gpu --home=never --copy-dir /data";
    let command = format!("explain {options} {}", std::process::id());
    check_on(&Host::new(), "explain", &command, [], &variable);
}

#[test]
fn ties() {
    let reply = frame(Reply::Ties(samples::ties()));
    check("ties", "ties", Request::Ties, reply);
    let (command, request) = ("sever 1101", || Request::Sever(1101));
    check("sever", command, request(), frame(Reply::Severed));
    let reply = failed(FailureCode::NoRelay);
    check("sever-no-relay", command, request(), reply);
    let name = "attach-no-terminal";
    check_on(&Host::new(), name, "attach 1101", [], &["message"]);
}

#[test]
fn checkpoint() {
    let saved = || frame(Reply::Saved(samples::saved()));
    let command = format!(
        "checkpoint --every 10m --keep 5 --sever --copy-files=replace --copy-dir /data --recipient {} --force --timeout 30 \
         container:web series",
        samples::RECIPIENT
    );
    let request = Request::Checkpoint(samples::periodic());
    check("checkpoint", &command, request, saved());
    let command = "checkpoint --stop container:web job.pmig";
    let request = Request::Checkpoint(samples::stopping(Place::File("job.pmig".into())));
    let reply = failed(FailureCode::CheckpointUnwritable);
    check("checkpoint-unwritable", command, request, reply);

    for (command, remove) in [("schedules", None), ("schedules --remove 7", Some(7))] {
        let reply = frame(Reply::Schedules(samples::schedules()));
        check("schedules", command, Request::Schedules { remove }, reply);
    }
    let name = "slurm-no-job";
    check_on(&Host::new(), name, "slurm true", [], &["message"]);
}

#[test]
fn restore() {
    let restored = || frame(Reply::Restored(samples::restored(), None));
    let with_checkpoints = || {
        let (host, plain) = (Host::new(), golden::path(&file("checkpoints/plain.pmig")));
        for name in ["a.pmig", "b.pmig"] {
            fs::copy(&plain, host.state.path().join(name)).expect("copied");
        }
        host
    };
    let plain = RestoreRequest {
        has_directory: true,
        owner: Some(nix::unistd::geteuid().as_raw()).filter(|uid| *uid != 0),
        ..RestoreRequest::default()
    };
    for flag in ["detach", "clone", "overwrite", "keep-logs", "requeued"] {
        let request = Request::Restore(RestoreRequest {
            clones: flag == "clone",
            overwrites: flag == "overwrite",
            keeps_logs: flag == "keep-logs",
            is_requeued: flag == "requeued",
            ..plain.clone()
        });
        let (host, command) = (with_checkpoints(), format!("restore --{flag} a.pmig"));
        let requests = check_on(&host, "restore", &command, [restored()], &[]);
        assert_eq!(requests, [request]);
    }
    let replies = [restored(), failed(FailureCode::CheckpointClaimed)];
    let (host, command) = (with_checkpoints(), "restore --all .");
    check_on(&host, "restore-all", command, replies, &["message"]);
}

#[test]
fn cluster() {
    let nodes = || frame(Answer(Ok(samples::nodes())));
    for command in ["nodes", "nodes --all"] {
        check("nodes", command, Request::Cluster(Query::Nodes), nodes());
    }
    let reply = frame(Answer(Ok(samples::processes())));
    check("ps", "ps", Request::Cluster(Query::Processes), reply);
    let (command, reply) = ("balance --dry-run", frame(Answer(Ok(samples::plan()))));
    check("balance", command, Request::Cluster(Query::Plan), reply);
}

#[test]
fn run() {
    let host = Host::new();
    fs::write(host.state.path().join("job"), "exit 42").expect("written");
    let command = "run --where gpu,rack=2 sh job";
    let requests = check_on(&host, "run", command, [frame(Reply::Stayed)], &[]);
    let [Request::Migrate(request)] = &requests[..] else {
        panic!("{requests:?}");
    };
    assert_eq!(request.placement, Some(samples::placement(true)));

    let (command, replies) = ("run --on node2 true", [failed(FailureCode::NoDestination)]);
    let requests = check_on(&Host::new(), "run-nowhere", command, replies, &[]);
    assert!(
        matches!(&requests[..], [Request::Migrate(request)] if request.placement.is_some() && request.host == "node2")
    );
    check_on(
        &Host::new(),
        "run-missing",
        "run --on node2 ./none",
        [],
        &[],
    );
}

/// With a deadline and `--sever` pmigctl leaves the checks to the agent, and needs no module.
#[test]
fn drain() {
    let job = Command::new("cat").stdin(Stdio::piped()).spawn();
    let mut job = job.expect("started");
    let options = "--checkpoint saved --deadline 1h --sever --copy-files";
    let command = format!("drain {options} --pid {}", job.id());
    let replies = [Reply::Saved(samples::saved()), Reply::Ties(samples::ties())].map(frame);
    let variable = ["pid", "uid", "name", "command", "resident_bytes"];
    let requests = check_on(&Host::new(), "drain", &command, replies, &variable);
    let [Request::Checkpoint(request), Request::Ties] = &requests[..] else {
        panic!("{requests:?}");
    };
    assert_eq!(request.target, Target::Process(job.id()));
    assert_eq!(request.settings.copies, Some(CopyMode::Update));
    assert!(request.stops && request.settings.severs);
    assert!(job.wait().expect("ended").success());

    let saved = Outcome::Saved {
        path: "path".into(),
    };
    let outcomes = json!([Outcome::WouldSave, saved]);
    golden::assert_json(&file("verbs/drain-outcomes.json"), &outcomes, &[]);
}
