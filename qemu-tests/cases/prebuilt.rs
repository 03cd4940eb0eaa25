// SPDX-License-Identifier: GPL-2.0

//! Vessels that are built from the survey, for a tree that changes before the freeze.

use anyhow::Context;
use qemu_tests::extent::rounds;
use serde_json::Value;
use std::time::Duration;

use anyhow::ensure;
use anyhow::Result;
use qemu_tests::agents::Agents;
use qemu_tests::Case;
use qemu_tests::Cluster;

use crate::cases::faults::with_fault;
use crate::cases::workload::agents;
use crate::cases::workload::Workload;
use crate::cases::workload::PROGRAMS;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        // All but the child that exits, its orphan and the new session leader.
        Case::new("prebuilt_vessels_follow_changes: vessels follow forks, exits, setsid, threads and mappings after the pre-copy", |cluster| changes(cluster, 0, 5)).timeout(200),
        Case::new("prebuilt_vessels_are_replaced: pre-copied memory survives the replacement of all prebuilt vessels", |cluster| changes(cluster, 200, 0)).timeout(200),
        Case::new("prebuilt_container_follows_changes: the same in a container, whose init has threads", container).systemd().timeout(900),
        Case::new("prebuilt_state_is_never_stale: a program that opens, maps, forks and sets limits without pause moves 200 times", churn).timeout(3000),
    ]
}

/// Migrates `target` from node1, and has `pids` change between the pre-copy and the freeze. Returns the destination's log.
fn migrate_changing(
    (cluster, agents): (&Cluster, &Agents<'_>),
    workload: &Workload,
    target: &str,
    pids: &str,
) -> Result<String> {
    let (node1, known) = (cluster.guest(0), agents.log(1)?.len());
    with_fault(agents, 0, "source:freeze:delay=3000")?;
    let agent = node1.run_ok("pgrep -ox pmigctl")?;
    let moving = agents.spawn(0, &format!("migrate --strategy pre-copy {target} node2"))?;
    agents.wait_for_log(0, "a fault was asked for", Duration::from_secs(200))?;
    node1.run_ok(&format!("kill -STOP {agent}; kill -USR1 {pids}"))?;
    let count = pids.split(' ').count();
    let changed = format!(
        "[ $(cat {}{{,.init}} | grep -c CHANGED) = {count} ]",
        workload.log
    );
    let changed = node1.wait_until(60, &changed);
    node1.run_ok(&format!("kill -CONT {agent}")).and(changed)?;
    let moved = moving.wait(Duration::from_secs(120))?;
    ensure!(moved.success(), "{moved}");
    let log = agents.log(1)?.split_off(known);
    ensure!(
        !log.contains("cannot") && !log.contains("discarding"),
        "{log}"
    );
    cluster.guest(1).wait_until(30, "! pgrep -x pmig-vessel")?;
    Ok(log)
}

fn changes(cluster: &Cluster, threads: u32, kept: u32) -> Result<()> {
    let agents = agents(cluster)?;
    let workload = Workload::start(
        cluster.guest(0),
        &format!("changing_tree threads={threads}"),
    )?;
    let pid = workload.pid.to_string();
    let log = migrate_changing((cluster, &agents), &workload, &pid, &pid)?;
    ensure!(log.contains(&format!("prebuilt=8 kept={kept}")), "{log}");
    // The files of the child that has exited, and of the one that has replaced its mapping.
    ensure!(kept == 0 || log.contains("stale=2 kept="), "{log}");
    workload.finish(cluster.guest(1)).map(drop)
}

/// Starts the workload, and threads. On `SIGUSR1` it replaces some of those, and opens a pty if asked to. In the end it checks them.
const INIT: &str = r#"import os, signal, subprocess, sys, threading
program, log, opens_pty = sys.argv[1], open("/shared/log-name").read().strip(), sys.argv[2] == "true"
def start():
    end, seen = threading.Event(), []
    thread = threading.Thread(target=lambda: (end.wait(), seen.append(threading.get_native_id())))
    thread.start()
    return thread, end, seen
def stop(thread, end, seen):
    end.set(); thread.join(); assert seen == [thread.native_id]
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
threads = [start() for _ in range(8)]
subprocess.run([program, log], check=True)
signal.sigwait([signal.SIGUSR1])
stop(*threads.pop()); threads.append(start())
pty = os.openpty() if opens_pty else None
fds = os.listdir("/proc/self/fd")
with open(log + ".init", "w") as file: file.write("CHANGED\n")
assert os.wait()[1] == 0
assert (os.getpid(), os.getsid(0), os.listdir("/proc/self/fd")) == (1, 1, fds)
assert len(os.listdir("/proc/self/task")) == 9
for one in threads: stop(*one)
print("whole")"#;

fn container(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let links = "ln -s usr/lib lib; ln -s usr/lib64 lib64; mkdir usr";
    node1.run_ok_within(120, &format!("mkdir /tmp/empty; cd /tmp/empty; {links}
        tar -c . | podman import --quiet - localhost/empty && podman save --quiet --output /shared/empty.tar empty"))?;
    node2.run_ok_within(120, "podman load --quiet --input /shared/empty.tar")?;
    node1.put("/shared/init.py", INIT.as_bytes(), 0o644)?;
    // With a pty only the init stays, which cannot be replaced.
    for (opens_pty, kept) in [(false, 6), (true, 0)] {
        let start = format!(
            "bash -c 'echo LOG >/shared/log-name; podman run --detach --name tree --network none --volume /usr:/usr:ro \
                --volume /pmig:/pmig:ro --volume /shared:/shared localhost/empty /usr/bin/python3 /shared/init.py {PROGRAMS}/changing_tree {opens_pty}'"
        );
        let workload = Workload::launch(node1, "changing_tree", &start)?;
        let init = node1.run_ok_within(60, "podman inspect --format '{{.State.Pid}}' tree")?;
        let pids = format!("{init} {}", node1.run_ok(&format!("pgrep -P {init}"))?);
        let log = migrate_changing((cluster, &agents), &workload, "container:tree", &pids)?;
        ensure!(log.contains(&format!("prebuilt=9 kept={kept}")), "{log}");
        workload.finish(node2)?;
        let end = "podman wait tree; podman logs tree 2>&1; podman rm tree";
        let told = node2.run_ok_within(120, end)?;
        ensure!(told == "0\nwhole\ntree", "{told}");
        node1.run_ok_within(60, "podman rm tree")?;
    }
    Ok(())
}

fn churn(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let workload = Workload::start(cluster.guest(0), "state_churn")?;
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
        guest.wait_until(30, "! pgrep -x 'pmig-vessel|state_churn'")
    })?;
    Ok(())
}
