// SPDX-License-Identifier: GPL-2.0

//! How many bytes a migration sends: overhead, compression, deduplication and `--keep-memory`.

use std::time::Duration;

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::agents::Agents;
use qemu_tests::extent::some_of;
use qemu_tests::Case;
use qemu_tests::Cluster;
use serde_json::Value;

use crate::cases::faults::recover;
use crate::cases::thp::collapsed_pages;
use crate::cases::workload::agents;
use crate::cases::workload::migrate;
use crate::cases::workload::Workload;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "shared_pages_are_sent_once: little more goes over the network than what a program has in memory, once for all who share it",
            bytes,
        ).thorough(),
        Case::new(
            "slow_links_get_compression: what goes over a slow network is compressed, and pages that are there several times go once",
            packed,
        )
        .timeout(180),
        Case::new(
            "compression_survives_an_abort: the link, an agent or the user ends a migration whose memory is being compressed",
            broken_while_packing,
        )
        .timeout(300).thorough(),
        Case::new(
            "page_cache_sends_only_changes: of a program that comes back only what has changed is sent, and it finds all of it",
            returns,
        )
        .timeout(180).thorough(),
        Case::new(
            "page_cache_is_reclaimed: memory of programs that have left is there for others who need it",
            gives_room,
        )
        .timeout(180).thorough(),
    ]
}

/// Has random numbers and changes a page now and then, all over them. Says at the end whether they are right but for that.
const CHANGED: &str = "
import hashlib, os, time
memory = bytearray(os.urandom(64 << 20))
digest = lambda: hashlib.sha256(memory).digest()
right, turns = digest(), 0
def change(turn):
    memory[turn * 77 * 4096 % len(memory)] ^= 1
print('ready', flush=True)
while not os.path.exists('/shared/finish'):
    change(turns)
    turns += 1
    time.sleep(0.02)
for turn in range(turns):
    change(turn)
print('right' if digest() == right else 'wrong', flush=True)
";

/// Starts that program in the first guest.
fn start_changed(cluster: &Cluster) -> Result<u32> {
    let node1 = cluster.guest(0);
    node1.put("/shared/changed.py", CHANGED.as_bytes(), 0o644)?;
    let pid = node1.start("python3 /shared/changed.py", "/shared/changed.log")?;
    node1.wait_until(60, "grep -q ready /shared/changed.log")?;
    Ok(pid)
}

/// Moves it, and gives how many bytes that took.
fn bytes_of_move(agents: &Agents<'_>, from: usize, pid: u32, to: usize) -> Result<u64> {
    let report: Value = serde_json::from_str(&agents.migrate(from, pid, to)?)?;
    report["bytes"].as_u64().context("no bytes")
}

fn finish_changed(cluster: &Cluster, index: usize) -> Result<()> {
    let guest = cluster.guest(index);
    guest.run_ok("touch /shared/finish")?;
    guest.wait_until(60, "grep -q right /shared/changed.log")
}

/// Agents that keep memory of programs that have left.
fn remembering_agents(cluster: &Cluster) -> Result<Agents<'_>> {
    let agents = agents(cluster)?;
    for index in [0, 1] {
        agents.stop(index)?;
        agents.start_with(index, &["--keep-memory", "25"])?;
    }
    Ok(agents)
}

fn returns(cluster: &Cluster) -> Result<()> {
    let agents = remembering_agents(cluster)?;
    let pid = start_changed(cluster)?;
    let mut all = Vec::new();
    for (from, to) in [(0, 1), (1, 0), (0, 1)] {
        let before = collapsed_pages(cluster.guest(from))?;
        let bytes = bytes_of_move(&agents, from, pid, to)?;
        all.push((
            bytes,
            (collapsed_pages(cluster.guest(from))? - before) << 12,
        ));
    }
    println!("          {all:?} bytes were sent, and collapsed by khugepaged");
    ensure!(
        all[0].0 > 64 << 20
            && all[1..]
                .iter()
                .all(|(sent, collapsed)| *sent < (8 << 20) + collapsed),
        "{all:?} bytes were sent"
    );
    finish_changed(cluster, 1)
}

/// Says how much memory of a process the kernel may take back, KiB, and takes memory until little is left of that. Whoever takes too much is
/// killed.
const GREEDY: &str = "
import sys
def spare():
    with open(f'/proc/{sys.argv[1]}/smaps_rollup') as lines:
        return next(int(line.split()[1]) for line in lines if line.startswith('LazyFree'))
print(spare())
memory = []
while spare() > 8192:
    memory.append(b'x' * (16 << 20))
";

fn gives_room(cluster: &Cluster) -> Result<()> {
    let agents = remembering_agents(cluster)?;
    let node1 = cluster.guest(0);
    let pid = start_changed(cluster)?;
    let first = bytes_of_move(&agents, 0, pid, 1)?;
    node1.put("/shared/greedy.py", GREEDY.as_bytes(), 0o644)?;
    let greedy = "python3 /shared/greedy.py $(pgrep -o -f '^[/]pmig/pmigctl agent')";
    let spare: u64 = node1.run_ok_within(60, greedy)?.parse()?;
    ensure!(spare > 64 << 10, "only {spare} KiB were kept");
    let second = bytes_of_move(&agents, 1, pid, 0)?;
    ensure!(
        second > first / 4 * 3,
        "{second} bytes were sent of {first}, and others had needed the room"
    );
    finish_changed(cluster, 0)
}

/// Has the same random MiB many times, and says at the end whether all are as they were.
const REPEATED: &str = "
import os, time
block = os.urandom(1 << 20)
memory = bytearray(block * 48)
print('ready', flush=True)
while not os.path.exists('/shared/finish'):
    time.sleep(0.05)
print('same' if memory == block * 48 else 'other', flush=True)
";

fn packed(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?.by("pre-copy");
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    node1.put("/shared/repeated.py", REPEATED.as_bytes(), 0o644)?;
    let pid = node1.start("python3 /shared/repeated.py", "/shared/repeated.log")?;
    node1.wait_until(60, "grep -q ready /shared/repeated.log")?;
    cluster.limit_link(0, 20)?;
    let before = collapsed_pages(node1)?;
    let report: Value = serde_json::from_str(&agents.migrate(0, pid, 1)?)?;
    let collapsed = (collapsed_pages(node1)? - before) >> 8;
    cluster.limit_link(0, 0)?;
    let megabytes = report["bytes"].as_u64().context("no bytes")? >> 20;
    println!("          {megabytes} MiB were sent, khugepaged collapsed {collapsed}");
    let log = agents.log(0)?;
    ensure!(
        megabytes < 24 + collapsed && log.contains("memory was compressed"),
        "{megabytes} MiB were sent of 48\n{log}"
    );
    node2.run_ok("touch /shared/finish")?;
    node2.wait_until(60, "grep -q same /shared/repeated.log")
}

/// The program runs on where it is, and the next attempt works.
fn broken_while_packing(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?.by("pre-copy");
    let node1 = cluster.guest(0);
    for trouble in some_of(&["link", "source", "destination", "user"]) {
        let workload = Workload::start(
            node1,
            "memory_writes large=16 rest=4 sleep=20 pause=500 piece=256",
        )?;
        // Whether it pays depends on how fast the processor is, too.
        cluster.limit_link(0, 2)?;
        let command = format!("migrate --json --strategy pre-copy {} node2", workload.pid);
        let moving = agents.spawn(0, &command)?;
        node1.wait_until(60, "grep -qsx packer /proc/[0-9]*/task/*/comm")?;
        match trouble {
            "link" => cluster.cut_link(0)?,
            "source" => {
                agents.kill(0)?;
                agents.start(0)?;
            }
            "destination" => {
                agents.kill(1)?;
                agents.start(1)?;
            }
            _ => moving.signal(libc::SIGINT)?,
        }
        let output = moving.wait(Duration::from_secs(60))?;
        cluster.restore_link(0)?;
        cluster.limit_link(0, 0)?;
        ensure!(!output.success(), "{trouble} was too late: {output}");
        workload.ensure_only_in(cluster, 0)?;
        recover(cluster, &agents, &workload, &format!("{trouble}: {output}"))?;
    }
    Ok(())
}

/// What is sent beside pages is no more than this share of them, and so much for each process.
const MORE: f64 = 0.005;
const FOR_EACH: f64 = 65536.0;

fn bytes(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?.by("stop-and-copy");
    let node1 = cluster.guest(0);
    for (program, processes) in [
        ("bench_victim size=32", 1.0),
        ("bench_victim size=8 processes=9", 9.0),
        // The children have what their parent had when it made them.
        ("forked_memory", 9.0),
    ] {
        let workload = Workload::start(node1, program)?;
        // The share of each in what several have: together that is once.
        let script = format!(
            "cat $(pgrep -g $(ps -o pgid= -p {}) | sed 's,.*,/proc/&/smaps_rollup,') | awk '/^Pss_Anon/ {{ sum += $2 }} END {{ print sum }}'",
            workload.pid
        );
        let has = node1.run_ok(&script)?.parse::<f64>()? * 1024.0;
        let told: Value = serde_json::from_str(&migrate(cluster, &agents, &workload, 0, 1)?)?;
        let sent = told["bytes"].as_f64().unwrap_or(f64::NAN);
        println!("          {program}: {sent} bytes for {has}");
        ensure!(
            sent <= has * (1.0 + MORE) + processes * FOR_EACH,
            "{sent} bytes were sent for {has}: {told}"
        );
        workload.finish(cluster.guest(1))?;
    }
    Ok(())
}
