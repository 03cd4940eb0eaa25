// SPDX-License-Identifier: GPL-2.0
//! The exit code and `--json` output of every verb that has one, against mock agents.

use crate::facts;
use crate::golden;
use crate::samples;
use crate::samples::id;
use pmig_agent::api::migrate::Migrated;
use pmig_agent::api::*;
use pmig_drain::report::Outcome;
use pmig_net::trust::Trust;
use pmig_proto::*;
use serde_json::json;
use serde_json::Value;
use std::fs;
use std::net::TcpListener;
use std::net::TcpStream;
use std::os::unix::net::UnixListener;
use std::process::Command;
use std::process::Output;
use std::thread;
use tempfile::TempDir;

/// Texts for people, which may be reworded.
pub(crate) const PROSE: [&str; 3] = ["message", "hint", "object"];

/// Scratch directories for pmigctl: the released state, and no cluster.
pub(crate) struct Host {
    pub(crate) state: TempDir,
    trust: TempDir,
}

impl Host {
    pub(crate) fn new() -> Self {
        Self {
            state: golden::copy("state"),
            trust: tempfile::tempdir().expect("a directory"),
        }
    }

    fn in_cluster() -> Self {
        Self {
            trust: golden::copy("trust"),
            ..Self::new()
        }
    }

    /// Adds an agent that answers one request with `replies`.
    pub(crate) fn with_agent(self, replies: impl Into<Vec<Reply>>) -> Self {
        let replies = replies.into();
        let listener = UnixListener::bind(self.state.path().join("agent.sock")).expect("bound");
        thread::spawn(move || {
            let (mut stream, _) = listener.accept().expect("a client");
            read_body::<Request>(&mut stream).expect("a request");
            for reply in replies {
                write_body(&mut stream, &reply).expect("sent");
            }
            drop(stream);
            refuse_later_requests(&listener);
        });
        self
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> Output {
        let config = self.state.path().join("pmig.toml");
        fs::write(&config, "").expect("written");
        Command::new(env!("CARGO_BIN_EXE_pmigctl"))
            .args(arguments)
            .current_dir(self.state.path())
            .env_remove("PMIG_LOG")
            .env("PMIG_SOCKET", self.state.path().join("agent.sock"))
            .env("PMIG_STATE_DIR", self.state.path())
            .env("PMIG_TRUST_DIR", self.trust.path())
            .env("PMIG_CONFIG", config)
            .output()
            .expect("pmigctl runs")
    }

    /// Compares exit code and documents with `verbs/<name>.json`, and returns the documents.
    fn check(&self, name: &str, command: &str, variable: &[&str]) -> Vec<Value> {
        self.check_file(&format!("verbs/{name}.json"), command, variable)
    }

    /// The same for any golden file.
    pub(crate) fn check_file(&self, file: &str, command: &str, variable: &[&str]) -> Vec<Value> {
        let arguments: Vec<&str> = ["--json"].into_iter().chain(command.split(' ')).collect();
        let output = self.run(&arguments);
        let documents = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
        let documents: Vec<Value> = documents.map(|one| one.expect("JSON")).collect();
        let now = json!({"exit": output.status.code(), "stdout": documents});
        golden::assert_json(file, &now, variable);
        documents
    }
}

/// Closes each further connection, unless `status` or `ties` needs the answer.
pub(crate) fn refuse_later_requests(listener: &UnixListener) {
    for mut stream in listener.incoming().flatten() {
        let reply = match read_body(&mut stream) {
            Ok(Request::RelayFailures) => Reply::RelayFailures(Vec::new()),
            Ok(Request::Away) => Reply::Away(Vec::new()),
            _ => continue,
        };
        write_body(&mut stream, &reply).expect("sent");
    }
}

/// Starts a peer that welcomes one connection and passes it to `serve`. Returns its address.
fn peer(serve: impl FnOnce(&mut TcpStream) + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("bound");
    let address = listener.local_addr().expect("an address").to_string();
    thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("a client");
        read_body::<Hello>(&mut stream).expect("a hello");
        let welcome = Welcome {
            agent: "0.2.0".into(),
            journal: JournalId(1),
            facts: facts::sample().to_bytes().expect("encoded"),
            revoked: Vec::new(),
        };
        write_body(&mut stream, &welcome).expect("sent");
        serve(&mut stream);
        while Frame::read(&mut stream).is_ok() {}
    });
    address
}

#[test]
fn verbs_that_ask_the_agent() {
    let status = || Reply::Status(samples::status(true));
    let migrate = "migrate container:web node2";
    for (name, command, reply) in [
        (
            "migrate",
            migrate,
            Reply::Migrated(Migrated {
                report: samples::report(),
                ..Migrated::default()
            }),
        ),
        ("failure", migrate, Reply::Failed(samples::failure())),
        ("status", "status", status()),
        ("top", "top", status()),
        ("cancel", "cancel 0102", Reply::Cancelled(id(1))),
        (
            "resolve-run",
            "resolve 0102 --run-here",
            Reply::Resolved(id(1)),
        ),
        (
            "resolve-kill",
            "resolve 0102 --kill-here",
            Reply::Resolved(id(1)),
        ),
    ] {
        Host::new().with_agent([reply]).check(name, command, &[]);
    }
}

#[test]
fn events() {
    let host = Host::new().with_agent(samples::events().map(Reply::Event));
    host.check("events", "events", &["message"]);
}

#[test]
fn history() {
    Host::new().check("history", "history", &[]);
}

#[test]
fn nodes() {
    let [up, failing] = [
        Reply::Status(samples::status(false)),
        Reply::Failed(samples::failure()),
    ]
    .map(|reply| peer(move |stream| write_body(stream, &reply).expect("sent")));
    Host::new().check("nodes", &format!("nodes {up} {failing}"), &["node"]);
}

/// An ancestor of pmigctl is refused without the module.
#[test]
fn explain() {
    let variable = [&PROSE[..], &["pid", "name", "command", "resident_bytes"]].concat();
    let command = format!("explain {}", std::process::id());
    Host::new().check("explain", &command, &variable);
}

#[test]
fn doctor() {
    let command = format!(
        "doctor --peer {}",
        peer(|stream| {
            while Frame::read(stream).expect("a message").kind != AccountsRequest::KIND {}
            write_body(stream, &Accounts(None)).expect("sent");
        })
    );
    let variable = ["exit", "healthy", "host", "address", "checks"];
    let documents = Host::new().check("doctor", &command, &variable);
    let checks = |document: &Value| document["host"].as_array().expect("checks").clone();
    let released = golden::json(&golden::text("verbs/doctor.json"));
    let names: Vec<Value> = checks(&documents[0])
        .iter()
        .map(|check| check["name"].clone())
        .collect();
    for check in checks(&released["stdout"][0]) {
        assert!(names.contains(&check["name"]), "{check}");
    }

    // This check loads the TLS identity from the released files.
    let output = Host::in_cluster().run(&["--json", "doctor"]);
    let all = checks(&serde_json::from_slice(&output.stdout).expect("JSON"));
    let trust = all.iter().find(|check| check["name"] == "trust");
    assert_eq!(trust.expect("a check")["status"], "ok");
}

/// The PID is above `PID_MAX_LIMIT`, so the destination is never contacted.
#[test]
fn drain() {
    let command = "drain --dry-run --to node2.invalid --pid 8388608";
    Host::new().check("drain", command, &PROSE);
}

#[test]
fn drain_outcomes() {
    let outcomes = [
        Outcome::WouldMove,
        Outcome::Moved {
            destination_pid: 1001,
            downtime_us: 1002,
        },
        Outcome::Refused,
        Outcome::Failed {
            failure: samples::failure(),
        },
        Outcome::Gone,
        Outcome::NotTried,
        Outcome::LeftAlone {
            reason: "reason".into(),
        },
    ];
    golden::assert_json("verbs/drain-outcomes.json", &json!(outcomes), &[]);
}

#[test]
fn undrain() {
    let host = Host::new();
    fs::write(host.state.path().join("agent.drained"), "").expect("written");
    host.check("undrain", "undrain", &[]);
}

#[test]
fn trust() {
    Host::new().check("trust-init", "trust init --name node1", &["invitation"]);
    let ca = Host::in_cluster();
    ca.check("trust-list", "trust list", &[]);
    ca.check("trust-invite", "trust invite", &["invitation"]);
    let trust = Trust::new(ca.trust.path());
    let address = peer(move |stream| {
        let reply = trust.admit(&read_body(stream).expect("a request"), None);
        write_body(stream, &reply.expect("admitted")).expect("sent");
    });
    let command = format!(
        "trust join {address} {} --name node3",
        crate::trust::token()
    );
    Host::new().check("trust-join", &command, &[]);
    ca.check("trust-revoke", "trust revoke node3", &[]);
}
