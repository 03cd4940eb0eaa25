// SPDX-License-Identifier: GPL-2.0

//! Programs of Debian with all that they have started, moved there and back in the middle of their work.

use std::time::Duration;
use std::time::Instant;

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::agents::Agents;
use qemu_tests::rig::patience;
use qemu_tests::Case;
use qemu_tests::Cluster;
use qemu_tests::Guest;

use crate::cases::workload::agents;
use crate::cases::workload::Workload;
use crate::cases::workload::PROGRAMS;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "bash in the middle of a pipeline: no byte is lost or doubled, there and back",
            |cluster| there_and_back(cluster, "bash_pipeline.py"),
        )
        .timeout(240)
        .thorough(),
        Case::new(
            "sqlite3 with four writers, a reader and their locks, there and back",
            |cluster| {
                there_and_back(cluster, "sqlite_writers.py")?;
                there_and_back(cluster, "sqlite_writers.py wal=1")
            },
        )
        .timeout(300)
        .thorough(),
        Case::new(
            "perl with a timer and children that come and go, there and back",
            |cluster| {
                let command = format!("perl {PROGRAMS}/perl_children.pl LOG");
                launched(cluster, "perl_children", &command)
            },
        )
        .timeout(180)
        .thorough(),
        Case::new(
            "java with threads, timers and garbage, there and back",
            |cluster| {
                let command = "java -cp /usr/lib/pmig-tests JavaThreads LOG";
                launched(cluster, "java_threads", &told(command))
            },
        )
        .thorough()
        .timeout(600),
        Case::new(
            "script with the shell that it records, there and back",
            |cluster| there_and_back(cluster, "script_shell.py"),
        )
        .timeout(180)
        .thorough(),
        Case::new(
            "tmux with a shell, vim, nano and an attached client, there and back",
            |cluster| there_and_back(cluster, "tmux_panes.py"),
        )
        .timeout(300)
        .thorough(),
    ]
}

pub(crate) fn there_and_back(cluster: &Cluster, command: &str) -> Result<()> {
    let agents = agents(cluster)?;
    let workload = Workload::start(cluster.guest(0), command)?;
    tour(cluster, &agents, &workload)
}

/// The command for a program that does not tell its PID by itself.
pub(crate) fn told(command: &str) -> String {
    format!("sh -c 'echo READY $$ >>LOG; exec {command}'")
}

/// The same for a program that does not leave its starter by itself, and may take long to begin where processors are slow.
pub(crate) fn launched(cluster: &Cluster, name: &str, command: &str) -> Result<()> {
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    let workload = Workload::launch(node1, name, command)?;
    // Looked at from outside, so that a guest has nothing else to do.
    let deadline = Instant::now() + patience(Duration::from_secs(120));
    while workload.beat(node1)? == 0 {
        workload.ensure_unharmed(node1)?;
        ensure!(Instant::now() < deadline, "{name} does not begin");
        std::thread::sleep(Duration::from_millis(100));
    }
    tour(cluster, &agents, &workload)
}

/// Moves a tree to the second guest and back, and lets it end.
fn tour(cluster: &Cluster, agents: &Agents<'_>, workload: &Workload) -> Result<()> {
    for (from, to) in [(0, 1), (1, 0)] {
        agents
            .migrate(from, workload.pid, to)
            .with_context(|| workload.text(cluster.guest(from)).unwrap_or_default())?;
        let left = members(workload, cluster.guest(from))?;
        ensure!(
            left.is_empty(),
            "{left} is still in {}\n{}",
            cluster.guest(from).name(),
            workload.text(cluster.guest(from))?
        );
        workload.wait_for_beat(cluster.guest(to))?;
    }
    workload.finish(cluster.guest(0))?;
    let left = members(workload, cluster.guest(0))?;
    ensure!(left.is_empty(), "{left} has not ended");
    Ok(())
}

/// The processes of a workload in a guest, whatever programs they have become: their environment names its log.
fn members(workload: &Workload, guest: &Guest) -> Result<String> {
    let own = workload.processes(guest)?;
    let others = guest
        .run(&format!(
            "grep -lsz '^PMIG_CASE={}$' /proc/[0-9]*/environ",
            workload.log
        ))?
        .text();
    Ok(match own.is_empty() {
        true => others,
        false => format!("{own:?} {others}"),
    })
}
