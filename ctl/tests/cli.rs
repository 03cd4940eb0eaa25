// SPDX-License-Identifier: GPL-2.0
//! The command line without an agent or a module: exit codes, help, and the use of stdout and stderr.

use assert_cmd::Command;
use pmig_agent::api::Reply;
use pmig_agent::api::Request;
use pmig_proto::ExitStatus;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Frame;
use predicates::prelude::*;
use predicates::str::contains;
use std::os::unix::net::UnixListener;

fn pmigctl() -> Command {
    let mut command = Command::cargo_bin("pmigctl").expect("the binary");
    command
        .env("PMIG_SOCKET", "/nonexistent/agent.sock")
        .env_remove("PMIG_STATE_DIR");
    command
}

fn code(status: ExitStatus) -> i32 {
    status.number().into()
}

#[test]
fn help_goes_to_stdout_and_lists_every_exit_code() {
    let mut assert = pmigctl().arg("--help").assert().success().stderr("");
    for status in ExitStatus::ALL {
        assert = assert.stdout(contains(status.description()));
    }
    for verb in [
        "migrate",
        "agent",
        "explain",
        "status",
        "resolve",
        "doctor",
        "drain",
        "completions",
        "man",
    ] {
        pmigctl()
            .args([verb, "--help"])
            .assert()
            .success()
            .stdout(contains("Usage: pmigctl"));
        assert = assert.stdout(contains(verb));
    }
    assert.stdout(contains("wait-in-call").not());
}

#[test]
fn a_senseless_command_line_is_a_usage_error() {
    for arguments in [
        &[][..],
        &["fly"],
        &["migrate"],
        &["migrate", "0", "b"],
        &["migrate", "-1", "b"],
        &["migrate", "x", "b"],
        &["migrate", "1", "b", "--timeout", "soon"],
        &["migrate", "1", "b", "--to-port", "70000"],
        &["migrate", "1", "b", "--strategy", "flush"],
        &[
            "migrate",
            "1",
            "b",
            "--store",
            "/s",
            "--strategy",
            "pre-copy",
        ],
        &["resolve", "abc"],
        &["resolve", "abc", "--run-here", "--kill-here"],
        &["agent", "--insecure", "--listen", "nowhere"],
        &["agent", "--insecure", "--fault", "source:fly:error"],
        &["completions", "edlin"],
    ] {
        pmigctl()
            .args(arguments)
            .assert()
            .code(code(ExitStatus::Usage))
            .stdout("");
    }
}

#[test]
fn a_missing_agent_is_named() {
    for arguments in [
        &["migrate", "1", "b"][..],
        &["status"],
        &["resolve", "abc", "--run-here"],
    ] {
        pmigctl()
            .args(arguments)
            .assert()
            .code(code(ExitStatus::NoAgent))
            .stdout("")
            .stderr(contains("[no-agent]"));
    }
}

#[test]
fn json_goes_to_stdout_with_a_schema_number() {
    let assert = pmigctl()
        .args(["status", "--json"])
        .assert()
        .code(code(ExitStatus::NoAgent))
        .stderr("");
    let document: serde_json::Value =
        serde_json::from_slice(&assert.get_output().stdout).expect("one document");
    assert_eq!(document["schema"], 1);
    assert_eq!(document["command"], "status");
    assert_eq!(document["error"]["code"], "no-agent");
    assert_eq!(document["error"]["owner"], "source-running");
}

#[test]
fn lists_are_members_of_their_document() {
    let directory = tempfile::tempdir().expect("a directory");
    let trust = [
        "--trust-dir",
        directory.path().to_str().expect("a path"),
        "trust",
    ];
    pmigctl().args(trust).arg("init").assert().success();
    let state = ["history", "--state-dir", trust[1], "--json"];
    let nodes = [&trust[..], &["list", "--json"]].concat();
    for (arguments, member, count) in [(&state[..], "migrations", 0), (&nodes, "nodes", 1)] {
        let assert = pmigctl().args(arguments).assert().success();
        let document: serde_json::Value =
            serde_json::from_slice(&assert.get_output().stdout).expect("one document");
        let list = document[member].as_array().expect("a list");
        assert_eq!(list.len(), count, "{document}");
    }
}

#[test]
fn an_agent_that_speaks_nonsense_is_a_protocol_error() {
    use std::io::Write;
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("agent.sock");
    let listener = UnixListener::bind(&path).expect("a socket");
    let answering = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("a caller");
        Frame::read(&mut stream).expect("a request");
        stream
            .write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n")
            .expect("written");
    });
    pmigctl()
        .env("PMIG_SOCKET", &path)
        .arg("status")
        .assert()
        .code(code(ExitStatus::Protocol));
    answering.join().expect("no panic");
}

#[test]
fn an_agent_that_goes_away_leaves_a_migration_in_doubt() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("agent.sock");
    let listener = UnixListener::bind(&path).expect("a socket");
    let answering = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("a caller");
        Frame::read(&mut stream).expect("a request");
    });
    pmigctl()
        .env("PMIG_SOCKET", &path)
        .args(["migrate", "7", "b"])
        .assert()
        .code(code(ExitStatus::InDoubt))
        .stderr(contains("process: unknown"));
    answering.join().expect("no panic");
}

#[test]
fn run_says_that_a_busy_agent_keeps_the_program_here() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("agent.sock");
    let listener = UnixListener::bind(&path).expect("a socket");
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("a caller");
        Frame::read(&mut stream).expect("a request");
        let busy = Reply::Failed(Failure::new(FailureCode::Busy, "no slot"));
        pmig_proto::write_body(&mut stream, &busy).expect("sent");
    });
    pmigctl()
        .env("PMIG_SOCKET", &path)
        .args(["run", "echo", "done"])
        .assert()
        .success()
        .stdout("done\n")
        .stderr("pmigctl: running here: no slot [busy]\n");
}

#[test]
fn run_says_that_a_setuid_program_stays_here() {
    let dir = tempfile::tempdir().expect("a directory");
    let program = dir.path().join("echo");
    Command::new("install")
        .args(["-m4700", "/bin/echo"])
        .arg(&program)
        .assert()
        .success();
    pmigctl()
        .arg("run")
        .arg(program)
        .arg("done")
        .assert()
        .success()
        .stdout("done\n")
        .stderr(contains("running here").and(contains("setuid")));
}

#[test]
fn completions_and_the_manual_are_made_from_the_same_definition() {
    for shell in ["bash", "zsh", "fish"] {
        pmigctl()
            .args(["completions", shell])
            .assert()
            .success()
            .stdout(contains("migrate"))
            .stderr("");
    }
    pmigctl()
        .arg("man")
        .assert()
        .success()
        .stdout(contains(".TH"))
        .stdout(contains("Exit codes"));
}

#[test]
fn help_takes_a_verb() {
    for verb in [&["migrate"][..], &["trust", "join"]] {
        let by_flag = pmigctl().args(verb).arg("--help").assert().success();
        let expected = String::from_utf8_lossy(&by_flag.get_output().stdout).into_owned();
        pmigctl()
            .arg("help")
            .args(verb)
            .assert()
            .success()
            .stdout(expected);
    }
}

#[test]
fn time_spans_are_those_of_systemd() {
    for span in ["30", "1.5s", "1m30s", "2min", "1h 5min", "infinity"] {
        pmigctl()
            .args([
                "migrate",
                "1",
                "b",
                "--timeout",
                span,
                "--max-downtime",
                span,
            ])
            .assert()
            .code(code(ExitStatus::NoAgent));
    }
}

#[test]
fn a_wrong_value_gets_an_example() {
    for (arguments, example) in [
        ("migrate 1 b --timeout soon", "30s, 1.5min"),
        ("migrate 1 b --to-port http", "7788"),
        ("migrate 1 b --address 192.0.2.5/24", "192.0.2.5 or"),
        ("migrate 1 b --streams many", "4"),
        ("migrate no-such-program b", "4711"),
        ("agent --listen 7788", "0.0.0.0:7788"),
        ("agent --keep-memory 10%", "25"),
        ("drain --pid x", "4711"),
        ("drain --except x", "4711"),
        ("drain --dry-run --user no-such-user", "alice"),
        ("trust join b x", "the last word"),
    ] {
        pmigctl()
            .args(arguments.split(' '))
            .assert()
            .code(code(ExitStatus::Usage))
            .stderr(contains(format!("for example {example}")));
    }
}

#[test]
fn flags_for_data_reach_the_agent() {
    let request_of = |line: &str| {
        let directory = tempfile::tempdir().expect("a directory");
        let socket = directory.path().join("agent");
        let listener = UnixListener::bind(&socket).expect("bound");
        let agent = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().expect("a client");
            pmig_proto::read_body::<Request>(&mut stream).expect("a request")
        });
        let mut command = pmigctl();
        command
            .env("PMIG_SOCKET", &socket)
            .args(line.split(' '))
            .assert()
            .failure();
        agent.join().expect("no panic")
    };
    let Request::Migrate(request) =
        request_of("migrate 7 b --bandwidth 1.5MiB/s --leave-dir /a --leave-dir /b")
    else {
        panic!("another request");
    };
    assert_eq!(request.bandwidth.map(u64::from), Some(1_572_864));
    assert_eq!(
        request.left_dirs,
        ["/a", "/b"].map(std::path::PathBuf::from)
    );
    let checkpoint = request_of("checkpoint 7 file --with-data");
    assert!(matches!(checkpoint, Request::Checkpoint(request) if request.with_data));
}

#[test]
fn a_doubtful_rate_gets_an_example() {
    for rate in ["0", "100", "100Mb", "1Gbit/s", "fast", ""] {
        let assert = pmigctl()
            .args(["migrate", "7", "b", "--bandwidth", rate])
            .assert();
        assert
            .code(code(ExitStatus::Usage))
            .stderr(contains("for example 50MB"));
    }
}
