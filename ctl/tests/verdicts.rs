// SPDX-License-Identifier: GPL-2.0
//! The output and exit codes of `explain`, `drain` and `doctor`, as far as they need no module and no agent.
#![forbid(unsafe_code)]

use assert_cmd::cargo::cargo_bin_cmd;
use assert_cmd::Command;
use nix::sys::signal::kill;
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use pmig_agent::api::migrate::Migrated;
use pmig_agent::api::Reply;
use pmig_agent::api::Request;
use pmig_proto::MigrationReport;
use serde_json::Value;
use std::fs;
use std::fs::File;
use std::fs::Permissions;
use std::io::Read;
use std::net::TcpListener;
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt;
use std::process::Stdio;

/// A PID that no kernel assigns (`PID_MAX_LIMIT`).
const NOBODY: &str = "4194304";

fn pmigctl(arguments: &[&str]) -> Command {
    let mut command = cargo_bin_cmd!("pmigctl");
    command
        .args(arguments)
        .env_remove("PMIG_LOG")
        .env("PMIG_SOCKET", "/nonexistent/pmig/agent.sock");
    command
}

fn json(arguments: &[&str], code: i32) -> Value {
    let assert = pmigctl(arguments).assert().code(code);
    serde_json::from_slice(&assert.get_output().stdout).expect("one JSON document")
}

#[test]
fn explain_knows_no_such_process() {
    let document = json(&["explain", "--json", NOBODY], 3);
    assert_eq!(document["schema"], 1);
    assert_eq!(document["error"]["code"], "no-such-process");
}

#[test]
fn explain_names_what_is_never_moved() {
    let document = json(&["explain", "--json", "1"], 5);
    assert_eq!(document["movable"], false);
    let obstacles = document["obstacles"].as_array().expect("a list");
    assert_eq!(obstacles.len(), 1);
    assert_eq!(obstacles[0]["code"], "init-process");
    assert_eq!(obstacles[0]["severity"], "refusal");
    assert!(!obstacles[0]["hint"].as_str().expect("a hint").is_empty());

    let own = std::process::id().to_string();
    let document = json(&["explain", "--json", &own], 5);
    assert_eq!(document["obstacles"][0]["code"], "pmig-itself");
}

#[test]
fn explain_has_the_key_command_once() {
    let own = std::process::id().to_string();
    let assert = pmigctl(&["explain", "--json", &own]).assert().code(5);
    let text = String::from_utf8_lossy(&assert.get_output().stdout);
    assert_eq!(text.matches("\"command\":").count(), 1, "{text}");
    let document: Value = serde_json::from_str(&text).expect("one JSON document");
    assert_eq!(
        document["command"],
        std::env::args().collect::<Vec<_>>().join(" ")
    );
}

#[test]
fn explain_for_people_shows_code_words_and_hint() {
    let assert = pmigctl(&["explain", "1"]).assert().code(5);
    let text = String::from_utf8_lossy(&assert.get_output().stdout).into_owned();
    for part in [
        "cannot be moved: 1 obstacle",
        "Refusals:",
        "init-process",
        "→ ",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
}

#[test]
fn drain_ends_with_12_if_something_would_stay() {
    let arguments = [
        "drain",
        "--json",
        "--dry-run",
        "--to",
        "node2",
        "--pid",
        NOBODY,
        "--pid",
        "1",
    ];
    let document = json(&arguments, 12);
    assert_eq!(
        (&document["moved"], &document["stayed"]),
        (&0.into(), &2.into())
    );
    assert_eq!(document["dry_run"], true);
    assert_eq!(document["destinations"], serde_json::json!(["node2:7788"]));
    let processes = document["processes"].as_array().expect("a list");
    let mut codes: Vec<_> = processes
        .iter()
        .filter_map(|process| process["obstacles"][0]["code"].as_str())
        .collect();
    codes.sort_unstable();
    assert_eq!(codes, ["init-process", "no-such-process"]);
}

#[test]
fn drain_without_anything_to_move_is_done() {
    let arguments = [
        "drain",
        "--json",
        "--dry-run",
        "--to",
        "node2",
        "--cgroup",
        "/no/such/cgroup",
    ];
    let document = json(&arguments, 0);
    assert_eq!(document["processes"], Value::Array(Vec::new()));
}

#[test]
fn drain_refuses_nonsense() {
    pmigctl(&["drain", "--dry-run"]).assert().code(2);
    pmigctl(&["drain", "--to", "a host", "--dry-run"])
        .assert()
        .code(6);
    pmigctl(&[
        "drain",
        "--to",
        "b",
        "--user",
        "no-such-user-here",
        "--dry-run",
    ])
    .assert()
    .code(2);
}

#[test]
fn doctor_says_what_is_missing() {
    let document = json(&["doctor", "--json"], 12);
    assert_eq!(document["healthy"], false);
    let checks = document["host"].as_array().expect("a list");
    let agent = checks
        .iter()
        .find(|check| check["name"] == "agent")
        .expect("checked");
    assert_eq!(agent["status"], "fail");
    assert!(agent["hint"]
        .as_str()
        .expect("a hint")
        .contains("pmig-agent"));
    assert_eq!(document.get("peer"), None);
    assert!(!document.to_string().contains("insecure"), "{document}");
}

#[test]
fn doctor_does_not_take_a_denial_for_absence() {
    let closed = tempfile::tempdir().expect("a directory");
    let set_mode = |mode| fs::set_permissions(&closed, Permissions::from_mode(mode));
    let peer = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = peer.local_addr().expect("an address").to_string();
    std::thread::spawn(move || peer.incoming().for_each(drop));
    // Another user may be unable to reach the program by its path.
    let program = File::open(env!("CARGO_BIN_EXE_pmigctl")).expect("the program");
    let mut command = std::process::Command::new(format!("/proc/self/fd/{}", program.as_raw_fd()));
    command.args(["doctor", "--json", "--peer", &address]);
    for variable in ["PMIG_SOCKET", "PMIG_STATE_DIR", "PMIG_TRUST_DIR"] {
        command.env(variable, closed.path().join(variable));
    }
    if nix::unistd::geteuid().is_root() {
        command.uid(65534).gid(65534);
    }
    set_mode(0).expect("closed");
    let output = command.output().expect("it runs");
    set_mode(0o700).expect("opened");

    let document: Value = serde_json::from_slice(&output.stdout).expect("one JSON document");
    let checks: Vec<&Value> = [&document["host"], &document["peer"]["checks"]]
        .into_iter()
        .flat_map(|list| list.as_array().expect("a list"))
        .collect();
    for name in ["trust", "agent", "journal", "peer"] {
        let check = checks.iter().find(|check| check["name"] == name);
        let hint = &check.expect("checked")["hint"];
        assert_eq!(hint, "run pmigctl as root, outside containers", "{check:?}");
    }
}

#[test]
fn doctor_reports_an_unreachable_peer_as_a_finding() {
    let document = json(&["doctor", "--json", "--peer", "localhost:1"], 12);
    assert_eq!(document["peer"]["checks"][0]["name"], "peer");
    assert_eq!(document["peer"]["checks"][0]["status"], "fail");
}

#[test]
fn ctrl_c_after_the_commit_prints_the_outcome() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let socket = directory.path().join("agent.sock");
    let listener = UnixListener::bind(&socket)?;
    let child = std::process::Command::new("env")
        .args(["--default-signal=INT", env!("CARGO_BIN_EXE_pmigctl")])
        .args(["migrate", "7", "b"])
        .env("PMIG_SOCKET", socket)
        .stdout(Stdio::piped())
        .spawn()?;
    let (mut agent, _) = listener.accept()?;
    pmig_proto::read_body::<Request>(&mut agent)?;
    kill(Pid::from_raw(child.id().try_into()?), Signal::SIGINT)?;
    assert_eq!(agent.read(&mut [0])?, 0, "it asks to cancel");
    let report = MigrationReport {
        pid: 7,
        destination: "b".into(),
        destination_pid: 8,
        ..MigrationReport::default()
    };
    pmig_proto::write_body(
        &mut agent,
        &Reply::Migrated(Migrated {
            report,
            ..Migrated::default()
        }),
    )?;
    let output = child.wait_with_output()?;
    assert!(output.status.success(), "{output:?}");
    assert!(output.stdout.starts_with(b"7 runs on b as 8"), "{output:?}");
    Ok(())
}
