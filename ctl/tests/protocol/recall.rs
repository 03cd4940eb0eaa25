// SPDX-License-Identifier: GPL-2.0
//! The recall of a job without ties, and the commands that the units run around a reboot.

use crate::common::request;
use crate::common::settle;
use crate::common::Host;
use crate::common::IDENTITY;
use pmig_agent::api::migrate::MigrateRequest;
use pmig_agent::api::RecallReport;
use pmig_agent::client;
use pmig_agent::fake::FakeMachine;
use pmig_agent::requests::LocalSocket;
use pmig_agent::tickets::Tickets;
use pmig_net::transport::memory::Network;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::path::PathBuf;
use std::process::Command;
use std::thread;

/// Replaces the agent with one that has a state directory. Returns its socket.
fn boot(host: &mut Host, name: &str) -> PathBuf {
    host.kill();
    host.start_on(
        FakeMachine::new(host.fake.clone()).with_state(host.dir.path()),
        &[],
    );
    let (path, agent) = (host.dir.path().join(name), host.agent.clone());
    let socket = LocalSocket::listen(&path).expect("a socket");
    thread::spawn(move || agent.serve_requests(&socket));
    path
}

#[test]
fn a_failed_recall_is_finished_by_the_next() -> anyhow::Result<()> {
    let network = Network::default();
    let [mut a, mut b] = ["a", "b"].map(|name| Host::new(&network, name, &[]));
    // An agent remembers only arrivals that procfs shows.
    let pid = std::process::id();
    a.fake.start(pid, IDENTITY);
    boot(&mut b, "first");
    let (socket, tickets) = (boot(&mut a, "first"), Tickets::new(a.dir.path()));
    let drain = |to| {
        let request = MigrateRequest {
            is_recallable: true,
            ..request(pid, to)
        };
        client::Client::connect(&socket)?.migrate(&request, drop)
    };
    assert!(drain("nowhere").is_err() && tickets.all()?.is_empty());
    drain("b")?;
    settle("drained", &a, &b);

    let socket = boot(&mut a, "second");
    let recall = |is_dry| client::Client::connect(&socket)?.recall(is_dry, &[]);
    let away = client::Client::connect(&socket)?.away()?;
    assert!(
        matches!(&away[..], [job] if job.host == "b" && job.pid == Some(pid) && !job.name.is_empty()),
        "{away:?}"
    );
    let plan = recall(true)?.jobs;
    assert!(
        matches!(&plan[..], [job] if job.result.is_ok() && job.name == away[0].name),
        "{plan:?}"
    );
    settle("planned", &a, &b);
    assert_eq!([&a, &b].map(|host| host.fake.running(IDENTITY)), [0, 1]);
    a.machine.fail_once("build");
    let jobs = recall(false)?.jobs;
    assert!(
        matches!(&jobs[..], [job] if job.result.is_err()),
        "{jobs:?}"
    );
    let RecallReport { jobs, notes, .. } = recall(false)?;
    assert!(
        matches!(&jobs[..], [job] if job.host == "b" && job.result == Ok(pid)),
        "{jobs:?}"
    );
    assert!(
        matches!(&notes[..], [only] if only.pid == pid && only.notes.iter().map(|remark| &remark.text).eq(["it has another PID here"])),
        "{notes:?}"
    );
    settle("recalled", &a, &b);
    assert_eq!([&a, &b].map(|host| host.fake.running(IDENTITY)), [1, 0]);
    assert_eq!(recall(false)?, RecallReport::default());
    Ok(())
}

/// Returns the calls of `pmigctl` in a reboot whose temporary drain leaves something.
fn reboot(state: &Path, options: &str) -> anyhow::Result<Vec<String>> {
    const MOCKS: &str = r#"
        systemctl() { echo '1 reboot.target start waiting'; }
        sleep() { rm away.json; }
        pmigctl() {
            echo "pmigctl $*"
            case $* in *--temporary*) touch maintenance && return 12 ;; undrain) rm maintenance ;; esac
        }
        . "$0""#;
    // `exec` finds no function.
    symlink("/bin/echo", state.join("pmigctl"))?;
    let mut calls = Vec::new();
    for verb in ["stop", "start", "recall"] {
        let output = Command::new("sh")
            .args([
                "-c",
                MOCKS,
                concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/drain-unit"),
                verb,
            ])
            .current_dir(state)
            .env_clear()
            .envs([
                ("PATH", ".:/usr/bin:/bin"),
                ("PMIG_STATE_DIR", "."),
                ("PMIG_DRAIN_TO", "b"),
                ("PMIG_DRAIN_RECALL", "yes"),
                ("PMIG_DRAIN_OPTIONS", options),
            ])
            .output()?;
        assert!(output.status.success(), "{output:?}");
        let text = String::from_utf8(output.stdout)?;
        let lines = text.lines().map(|line| line.trim_start_matches("pmigctl "));
        calls.extend(
            lines
                .filter(|line| line.trim_start_matches("un").starts_with("drain"))
                .map(str::to_owned),
        );
    }
    Ok(calls)
}

#[test]
fn the_boot_ends_only_the_drain_of_the_shutdown() -> anyhow::Result<()> {
    let calls = [
        "drain --temporary --until-boot --to b",
        "drain --sever --recallable --to b",
        "undrain",
        "undrain --recall",
    ];
    assert_eq!(reboot(tempfile::tempdir()?.path(), "")?, calls);
    let drained = tempfile::tempdir()?;
    fs::write(drained.path().join("maintenance"), "")?;
    assert_eq!(
        reboot(drained.path(), "")?,
        ["drain --temporary --to b", calls[1]]
    );
    Ok(())
}

#[test]
fn only_the_first_attempt_of_a_shutdown_gets_the_options_of_a_twin() -> anyhow::Result<()> {
    let (state, options) = (
        tempfile::tempdir()?,
        "--leave-dir /a --system --keep-twin --leave-dir=/b",
    );
    fs::write(state.path().join("away.json"), "")?;
    assert_eq!(
        reboot(state.path(), options)?,
        [
            &format!("drain --temporary --until-boot --to b {options}"),
            "drain --temporary --no-twin --to b --system",
            "drain --sever --recallable --to b --system",
            "undrain",
            "undrain --recall",
        ]
    );
    Ok(())
}
