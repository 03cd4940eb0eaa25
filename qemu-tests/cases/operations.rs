// SPDX-License-Identifier: GPL-2.0

//! An administrator watches migrations, calls them off, and closes a host to them.

use std::time::Duration;

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::agents::TOOL;
use qemu_tests::Case;
use qemu_tests::Cluster;
use serde_json::Value;

use crate::cases::config::configure;
use crate::cases::faults::with_fault;
use crate::cases::refusals::exit;
use crate::cases::workload::agents;
use crate::cases::workload::migrate;
use crate::cases::workload::Workload;

const PATIENCE: Duration = Duration::from_secs(60);

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new("cancel_until_the_commit: a migration is seen in top and events, and called off on either host until it is too late", cancelled).timeout(180).thorough(),
        Case::new("drain_lasts_until_undrain: a drained host keeps what is excepted, and takes nothing in until it is undrained", undrained).thorough(),
        Case::new("drain_cancels_arrivals: a drain calls off what is on its way in, whose name no other host is told", arrival).thorough(),
    ]
}

fn cancelled(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    let workload = Workload::start(node1, "anon_memory large=4")?;
    for (host, phase, delay, end) in [
        (0, "transfer", 60_000, 0),
        (1, "transfer", 60_000, 0),
        (0, "thaw", 8000, 1),
    ] {
        with_fault(&agents, 0, &format!("source:{phase}:delay={delay}"))?;
        let mut events = agents.spawn(0, "events")?;
        events.wait_for_line("\"status\"", PATIENCE)?;
        let moving = agents.spawn(0, &format!("migrate {} node2", workload.pid))?;
        let event: Value = serde_json::from_str(&events.wait_for_line(phase, PATIENCE)?)?;
        let name = event["phase"]["migration"].as_str().context("no name")?;
        if (host, end) == (0, 0) {
            node1.run_ok(&format!("tmux new -d -x 120 -y 30 {TOOL} top"))?;
            node1.wait_until(
                60,
                &format!("tmux capture-pane -p | grep 'active .*transfer.*{name}'"),
            )?;
            node1.run_ok("tmux send q")?;
        }
        let told = agents.pmigctl(host, &format!("cancel {}", &name[..6]))?;
        let moved = moving.wait(PATIENCE)?;
        let is_right = match end {
            0 => told.success() && moved.errors().contains("[cancelled]"),
            _ => moved.success() && told.errors().contains("[too-late]"),
        };
        ensure!(is_right, "{phase}: {told}\n{moved}");
        let last = events.wait_for_line("\"end\"", PATIENCE)?;
        ensure!(
            last.contains(name) && last.contains("cancelled") == (end == 0),
            "{last}"
        );
        workload.ensure_only_in(cluster, end)?;
        workload.wait_for_beat(cluster.guest(end))?;
    }
    workload.finish(cluster.guest(1))?;
    Ok(())
}

fn undrained(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    let (goes, stays) = (
        Workload::start(node1, "worker_threads")?,
        Workload::start(node1, "pipe_buffers")?,
    );
    configure(node1, "nodes = ['node2']")?;
    let drained = agents.pmigctl(0, &format!("drain --except {}", stays.pid))?;
    goes.ensure_only_in(cluster, 1)
        .with_context(|| drained.to_string())?;
    stays.ensure_only_in(cluster, 0)?;
    // The next agent knows it too.
    agents.stop(0)?;
    agents.start(0)?;
    let nodes = agents.pmigctl(1, "nodes node1 node2 node1:9")?;
    let text = nodes.text();
    let states: Vec<&str> = text
        .lines()
        .flat_map(|line| line.split_whitespace().nth(1))
        .collect();
    ensure!(
        states == ["drained", "ready", "cannot-connect"] && nodes.code == Some(exit::UNREACHABLE),
        "{nodes}"
    );
    let refused = agents.pmigctl(1, &format!("migrate {} node1", goes.pid))?;
    ensure!(
        refused.errors().contains("[drained] on the destination"),
        "{refused}"
    );
    node1.run_ok(&format!("{TOOL} undrain"))?;
    migrate(cluster, &agents, &goes, 1, 0)?;
    goes.finish(node1)?;
    stays.finish(node1)?;
    Ok(())
}

fn arrival(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let workload = Workload::start(node1, "anon_memory large=4")?;
    let pid = workload.pid;
    let ask = |words: &str| -> Result<Value> {
        Ok(serde_json::from_str(
            &node1.run_ok(&format!("{TOOL} --json {words}"))?,
        )?)
    };
    with_fault(&agents, 0, "source:transfer:delay=60000")?;
    let moving = agents.spawn(0, &format!("migrate {pid} node2"))?;
    agents.wait_for_log(0, "a fault was asked for here", PATIENCE)?;
    let (own, theirs) = (ask("status")?, ask("nodes node2")?);
    let name = own["active"][0]["migration"].as_str().context("no name")?;
    let is_counted = theirs["nodes"][0]["status"]["active"][0].is_object();
    ensure!(is_counted && !theirs.to_string().contains(name), "{theirs}");

    let drained = agents.pmigctl(1, "drain --to node1")?;
    let moved = moving.wait(PATIENCE)?;
    ensure!(moved.errors().contains("[cancelled]"), "{drained}\n{moved}");
    workload.ensure_only_in(cluster, 0)?;
    let told = agents.pmigctl(0, &format!("explain --to node2 {pid}"))?;
    ensure!(told.errors().contains("[drained]"), "{told}");
    node2.run_ok(&format!(
        "{TOOL} history | grep 'failed to arrive from' && {TOOL} undrain"
    ))?;

    let plan = ask(&format!("drain --dry-run --to node2 --pid {pid}"))?;
    let estimate = plan["processes"][0]["estimate_us"]
        .as_u64()
        .context("no estimate")?;
    let report: Value = serde_json::from_str(&migrate(cluster, &agents, &workload, 0, 1)?)?;
    println!(
        "          {estimate} µs were estimated, it took {}",
        report["downtime_us"]
    );
    workload.finish(node2)?;
    Ok(())
}
