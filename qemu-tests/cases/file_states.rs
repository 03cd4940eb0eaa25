// SPDX-License-Identifier: GPL-2.0
//! Files that are unlinked, locked, executed or half read, and programs that have such files when started with default flags.

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::agents::Agents;
use qemu_tests::Case;
use qemu_tests::Cluster;

use crate::cases::faults::attempt;
use crate::cases::faults::without_fault;
use crate::cases::workload::agents;
use crate::cases::workload::Workload;

pub(crate) fn cases() -> Vec<Case> {
    let pool = |method: &'static str, workers: u32| {
        let name = format!(
            "file_states: python3 with a multiprocessing pool by {method}: every task runs once, and new workers get its locks"
        );
        Case::new(name, move |cluster| python_pool(cluster, method, workers))
            .shares_agents()
            .timeout(240)
    };
    vec![
        Case::new(
            "file_states: executed memfds, removed directories, hard links, locks of mappings and half-read files of procfs",
            states,
        )
        .timeout(240).shares_agents(),
        pool("fork", 4),
        pool("forkserver", 2),
        pool("spawn", 2),
        Case::new(
            "file_states: java serves HTTP there and back, and answers jcmd",
            java,
        )
        .timeout(600).shares_agents(),
        Case::new(
            "file_states: tmux moves to a host where it has never run, and is attached there",
            tmux,
        )
        .timeout(180).shares_agents(),
    ]
}

/// Removes what a program keeps in the directories of both hosts.
fn remove(cluster: &Cluster, paths: &str) -> Result<()> {
    for guest in cluster.guests() {
        guest.run_ok(&format!("rm -rf {paths}"))?;
    }
    Ok(())
}

/// Moves a workload there and back, and lets it end. On each host it says when it has checked its state.
fn tour(cluster: &Cluster, agents: &Agents<'_>, workload: &Workload) -> Result<()> {
    for (from, to) in [(0, 1), (1, 0)] {
        let there = cluster.guest(to);
        let log = || workload.text(there).unwrap_or_default();
        agents.migrate(from, workload.pid, to).with_context(log)?;
        workload.ensure_only_in(cluster, to)?;
        let checked = format!("CHECKED {}|FAIL|Traceback", there.name());
        there
            .wait_until(120, &format!("grep -qE '^({checked})' {}", workload.log))
            .with_context(log)?;
        workload.wait_for_beat(there).with_context(log)?;
    }
    workload.finish(cluster.guest(0))?;
    Ok(())
}

fn states(cluster: &Cluster) -> Result<()> {
    const FILES: &str = "/tmp/file-states /var/tmp/file-states";
    let agents = agents(cluster)?;
    remove(cluster, FILES)?;
    let workload = Workload::start(cluster.guest(0), "file_states.py")?;
    // After an abort the source's readers have lost nothing, and the destination has none of the directories.
    let command = format!("migrate --json {} node2", workload.pid);
    let aborted = attempt(&agents, "source:commit:error", &command)?.to_string();
    ensure!(aborted.contains("\"fault-injected\""), "{aborted}");
    without_fault(&agents, 0)?;
    let is_clean = "[ ! -e /tmp/file-states ] && [ ! -e /var/tmp/file-states ]";
    cluster.guest(1).wait_until(20, is_clean)?;
    tour(cluster, &agents, &workload)?;
    remove(cluster, FILES)
}

fn python_pool(cluster: &Cluster, method: &str, workers: u32) -> Result<()> {
    let agents = agents(cluster)?;
    let command = format!("python_pool.py method={method} workers={workers}");
    let workload = Workload::start(cluster.guest(0), &command)?;
    tour(cluster, &agents, &workload)?;
    // The fork server and the resource tracker end after their parent.
    let members = format!(
        "grep -qsz '^PMIG_CASE={}$' /proc/[0-9]*/environ",
        workload.log
    );
    for guest in cluster.guests() {
        guest.wait_until(20, &format!("! {members}"))?;
    }
    remove(cluster, "/tmp/pymp-* /dev/shm/sem.mp-*")
}

/// The JVM keeps its performance data mapped and locked. The first `jcmd` starts its attach listener, which then moves back.
fn java(cluster: &Cluster) -> Result<()> {
    const FILES: &str = "/tmp/hsperfdata_root /tmp/.java_pid*";
    const ANSWERS: &str = "[ \"$(curl -s http://127.0.0.1:8000/page)\" = served ]";
    let agents = agents(cluster)?;
    remove(cluster, FILES)?;
    let node1 = cluster.guest(0);
    node1.run_ok("mkdir /shared/site && echo served >/shared/site/page")?;
    let log = "/shared/httpserver.log";
    let pid = node1.start("env -C /shared/site java -m jdk.httpserver", log)?;
    node1.wait_until(240, &format!("grep -q ^URL {log}"))?;
    for (from, to) in [(0, 1), (1, 0)] {
        agents.migrate(from, pid, to)?;
        cluster
            .guest(from)
            .wait_until(20, &format!("[ ! -d /proc/{pid} ]"))?;
        let there = cluster.guest(to);
        there.run_ok_within(120, ANSWERS)?;
        let data = format!("/tmp/hsperfdata_root/{pid}");
        there
            .run_ok(&format!(
                "grep -q ' {data}$' /proc/{pid}/maps && grep -q \"FLOCK .* WRITE {pid} .*:$(stat -c %i {data}) \" /proc/locks"
            ))
            .context("the performance data is not mapped and locked")?;
        let version = there.run_ok_within(240, &format!("jcmd {pid} VM.version"))?;
        ensure!(version.contains("OpenJDK 64-Bit Server VM"), "{version}");
    }
    node1.run_ok(&format!("kill -KILL {pid}"))?;
    node1.wait_until(20, &format!("[ ! -d /proc/{pid} ]"))?;
    remove(cluster, FILES)
}

/// The server leaves the process that has started it. It is named by its PID, and on the way back by its session.
fn tmux(cluster: &Cluster) -> Result<()> {
    const FILES: &str = "/tmp/tmux-0 /tmp/tmux-screen";
    let agents = agents(cluster)?;
    remove(cluster, FILES)?;
    let node1 = cluster.guest(0);
    node1.run_ok("tmux new -d sh && tmux send-keys 'n=40; echo is $((n + 1))' Enter")?;
    node1.wait_until(60, "tmux capture-pane -p | grep -q 'is 41'")?;
    let pid = node1.run_ok("tmux display-message -p '#{pid}'")?;
    for (from, to, kind, expected) in [(0, 1, "", 42), (1, 0, "session:", 44)] {
        let there = cluster.guest(to);
        let moved = agents.pmigctl(from, &format!("migrate {kind}{pid} {}", there.name()))?;
        ensure!(moved.success(), "{moved}");
        there.run_ok_within(
            60,
            &format!(
                r"{{ until tmux list-clients | grep -q .; do sleep 0.1; done
                printf 'n=$((n + 2)); echo is $n\r'
                until grep -qs 'is {expected}' /tmp/tmux-screen; do sleep 0.1; done
                tmux detach -s 0; }} | TERM=screen script -qfec 'tmux attach' /tmp/tmux-screen"
            ),
        )?;
        let other = cluster.guest(from).run("tmux list-sessions")?;
        ensure!(!other.success(), "it answers on both hosts: {other}");
    }
    node1.run_ok("tmux kill-server")?;
    node1.wait_until(20, &format!("[ ! -d /proc/{pid} ]"))?;
    remove(cluster, FILES)
}
