// SPDX-License-Identifier: GPL-2.0

//! Vessels that are built from the survey, for a tree that changes before the freeze.

use anyhow::Context;
use qemu_tests::extent::rounds;
use serde_json::Value;
use std::time::Duration;

use anyhow::ensure;
use anyhow::Result;
use qemu_tests::Case;
use qemu_tests::Cluster;

use crate::cases::faults::with_fault;
use crate::cases::workload::agents;
use crate::cases::workload::Workload;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        // All but the child that exits, its orphan and the new session leader.
        Case::new("prebuilt_vessels_follow_changes: vessels follow forks, exits, setsid, threads and mappings after the pre-copy", |cluster| changes(cluster, 0, 5)).timeout(200),
        Case::new("prebuilt_vessels_are_replaced: pre-copied memory survives the replacement of all prebuilt vessels", |cluster| changes(cluster, 200, 0)).timeout(200),
        Case::new("prebuilt_state_is_never_stale: a program that opens, maps, forks and sets limits without pause moves 200 times", churn).timeout(3000),
    ]
}

fn changes(cluster: &Cluster, threads: u32, kept: u32) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let workload = Workload::start(node1, &format!("x10_prebuilt threads={threads}"))?;
    let Workload { pid, log, .. } = &workload;
    with_fault(&agents, 0, "source:freeze:delay=3000")?;
    let agent = node1.run_ok("pgrep -ox pmigctl")?;
    let moving = agents.spawn(0, &format!("migrate --strategy pre-copy {pid} node2"))?;
    agents.wait_for_log(0, "a fault was asked for", Duration::from_secs(60))?;
    node1.run_ok(&format!("kill -STOP {agent}; kill -USR1 {pid}"))?;
    let changed = node1.wait_until(60, &format!("grep -q CHANGED {log}"));
    node1.run_ok(&format!("kill -CONT {agent}")).and(changed)?;
    let moved = moving.wait(Duration::from_secs(120))?;
    ensure!(moved.success(), "{moved}");
    let log = agents.log(1)?;
    ensure!(
        log.contains(&format!("prebuilt=8 kept={kept}"))
            && !log.contains("cannot")
            && !log.contains("discarding"),
        "{log}"
    );
    // The files of the child that has exited, and of the one that has replaced its mapping.
    ensure!(kept == 0 || log.contains("stale=2 kept="), "{log}");
    node2.wait_until(30, "! pgrep -x pmig-vessel")?;
    workload.finish(node2).map(drop)
}

fn churn(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let workload = Workload::start(cluster.guest(0), "x11_churn")?;
    let (mut here, mut pid) = (0, u64::from(workload.pid));
    for turn in 0..rounds(200) {
        let strategy = if turn % 3 == 2 {
            "stop-and-copy"
        } else {
            "pre-copy"
        };
        let there = cluster.guest(1 - here);
        let told = agents.pmigctl(
            here,
            &format!(
                "migrate --json --strategy {strategy} {pid} {}",
                there.name()
            ),
        )?;
        workload.ensure_unharmed(there)?;
        ensure!(told.success(), "move {turn}: {told}");
        let report: Value = serde_json::from_str(&told.text())?;
        (here, pid) = (
            1 - here,
            report["destination_pid"].as_u64().context("no PID")?,
        );
        workload.wait_for_beat(there)?;
    }
    workload.finish(cluster.guest(here))?;
    cluster.in_each_guest(|index, guest| {
        let log = agents.log(index)?;
        ensure!(log.contains("prebuilt="), "nothing was prebuilt: {log}");
        guest.wait_until(30, "! pgrep -x 'pmig-vessel|x11_churn'")
    })?;
    Ok(())
}
