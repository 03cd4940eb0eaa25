// SPDX-License-Identifier: GPL-2.0

//! The strategies that move memory: pre-copy, post-copy, hybrid and flush.

use std::time::Duration;

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::extent::is_thorough;
use qemu_tests::extent::rounds;
use qemu_tests::Case;
use qemu_tests::Cluster;
use serde_json::Value;

use crate::cases::faults::attempt;
use crate::cases::faults::with_fault;
use crate::cases::faults::without_fault;
use crate::cases::workload::agents;
use crate::cases::workload::migrate;
use crate::cases::workload::travel_with;
use crate::cases::workload::Workload;

/// Memory of many kinds, and ways to have it.
const PROGRAMS: [&str; 8] = [
    "anon_memory",
    "private_mapping",
    "forked_memory",
    "guard_regions",
    "uring_resources",
    "zombie_leader",
    "clone_sharing",
    "mixed",
];

/// A heap with hundreds of gaps, some of which appear during the pre-copy.
const FRAGMENTED: &str = "memory_writes large=6 drops=1 rest=2 sleep=20 forks=0";

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "strategies_keep_memory: memory that is written to, mapped, moved and forked goes by each strategy once",
            each_strategy,
        )
        .shares_agents()
        .timeout(180),
        Case::new(
            "precopy_misses_no_write: memory that is written to, mapped, moved and forked while it is sent, to and fro",
            |cluster| by(cluster, "pre-copy", &["memory_writes"], &[1, 0]),
        )
        .timeout(300).thorough(),
        Case::new(
            "postcopy_misses_no_write: memory that is written to, mapped, moved and forked while it comes later, to and fro",
            |cluster| by(cluster, "post-copy", &["memory_writes"], &[1, 0, 1, 0, 1]),
        )
        .timeout(300).thorough(),
        Case::new(
            "precopy_drops_stale_pages: in a fragmented heap, pages that were sent and then dropped are zero",
            |cluster| by(cluster, "pre-copy", &[FRAGMENTED], &[1, 0]).and_then(|()| by(cluster, "hybrid", &[FRAGMENTED], &[1, 0])),
        )
        .timeout(300),
        Case::new(
            "hybrid_misses_no_write: the same, and most of it has come before",
            |cluster| by(cluster, "hybrid", &["memory_writes", "mixed"], &[1, 0]),
        )
        .timeout(300).thorough(),
        Case::new(
            "postcopy_takes_every_mapping: memory of every kind, some of which can come when a program runs already",
            |cluster| by(cluster, "post-copy", &PROGRAMS, &[1]),
        )
        .timeout(300).thorough(),
        Case::new(
            "postcopy_completes_before_the_next_move: a program that lacks memory is moved on when it has come",
            moved_on,
        )
        .timeout(180).thorough(),
        Case::new(
            "postcopy_survives_agent_crashes: a program waits for its memory when connections break and agents die, and goes on",
            interrupted,
        )
        .timeout(300).thorough(),
        Case::new(
            "postcopy_survives_a_cut_link: a program gets its memory although the link is cut again and again, for moments and for long",
            cut_off,
        )
        .timeout(300).thorough(),
        Case::new(
            "precopy_takes_every_mapping: memory of every kind, and what devices write to, sent ahead",
            |cluster| by(cluster, "pre-copy", &PROGRAMS, &[1]),
        )
        .timeout(300).thorough(),
        Case::new(
            "page_store_frees_the_source: memory that goes by way of a directory that both hosts have, and the source is gone at once",
            flush,
        )
        .timeout(300).thorough(),
        Case::new(
            "precopy_throttles_a_writer: a program that writes faster than its memory is sent gets less time, and is as it was",
            slow,
        )
        .timeout(300),
        Case::new(
            "strategies_in_turn: a program whose memory changes in every way goes to and fro by each strategy in turn",
            hammered,
        )
        .timeout(if is_thorough() { 1800 } else { 420 }).thorough(),
        Case::new(
            "strategies_survive_packet_loss: each strategy on a network that is slow to answer and loses packets",
            lossy,
        )
        .timeout(300).thorough(),
        Case::new(
            "parallel_streams_abort_together: memory goes on several connections at a time, and stays where it is if one of them breaks",
            streams,
        )
        .timeout(300).thorough(),
        Case::new(
            "precopy_begins_before_the_destination_is_prepared: with and without staging, also compressed",
            head_start,
        )
        .timeout(420),
        Case::new(
            "precopy_takes_a_late_fork: a child that is forked after the head start is not left for the pause",
            late_fork,
        )
        .timeout(180).thorough(),
        Case::new(
            "precopy_with_soft_dirty: memory is sent ahead on a host without userfaultfd",
            soft_dirty,
        )
        .timeout(180).thorough(),
        Case::new(
            "precopy_pause_follows_dirty_pages: a program stands still for what it writes to, not for what it has",
            idle_memory,
        )
        .timeout(180).thorough(),
        Case::new(
            "precopy_takes_relocations: what a program has written in a private file mapping is not left for the pause",
            relocations,
        )
        .timeout(180),
        Case::new(
            "max_downtime_aborts: a program that would stand still for longer than wanted goes on where it is",
            wanted_downtime,
        ).thorough(),
    ]
}

/// While the memory of a program comes to it, connections break again and again, and agents are killed. It waits, and goes on.
fn interrupted(cluster: &Cluster) -> Result<()> {
    const BREAK: &str = "ss --kill state established dport = :7788";
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    for trouble in ["connections", "source", "destination"] {
        let workload = Workload::start(node1, "anon_memory large=32")?;
        let pid = workload.pid;
        cluster.limit_link(0, 20)?;
        let begun = agents.log(1)?.len();
        let command = format!("migrate --json --strategy post-copy {pid} node2");
        let moving = agents.spawn(0, &command)?;
        let runs = || Ok::<_, anyhow::Error>(agents.log(1)?[begun..].contains("\"thaw\"}: done"));
        while !runs()? {
            std::thread::sleep(Duration::from_millis(20));
        }
        for _ in 0..rounds(50) {
            match trouble {
                "connections" => drop(node1.run_ok(BREAK)?),
                "source" => {
                    agents.kill(0)?;
                    agents.start(0)?;
                }
                _ => {
                    agents.kill(1)?;
                    agents.start(1)?;
                }
            }
            ensure!(
                node1.run(&format!("test -d /proc/{pid}"))?.success(),
                "all was there before {trouble} ended"
            );
        }
        cluster.limit_link(0, 0)?;
        node1
            .wait_until(120, &format!("! test -d /proc/{pid}"))
            .with_context(|| format!("{trouble}: {:?} {:?}", agents.log(0), agents.log(1)))?;
        drop(moving);
        workload.ensure_only_in(cluster, 1)?;
        workload.wait_for_beat(node2)?;
        workload.finish(node2).context(trouble)?;
    }
    Ok(())
}

/// While memory comes to a program that touches all of it, nothing passes between the hosts, again and again: mostly for a moment, now and
/// then for longer than the agents wait for an answer.
fn cut_off(cluster: &Cluster) -> Result<()> {
    const SENT: &str = "cat /sys/class/net/eth0/statistics/tx_bytes";
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    // One that has a child just when it is frozen gets all its memory at once.
    // About a MiB gets through between two cuts.
    let workload = Workload::start(
        node1,
        &format!("memory_writes large={} forks=0", 20 + 2 * rounds(50)),
    )?;
    let pid = workload.pid;
    cluster.limit_link(0, 20)?;
    let moving = agents.spawn(
        0,
        &format!("migrate --json --strategy post-copy {pid} node2"),
    )?;
    agents.wait_for_log(1, "\"thaw\"}: done", Duration::from_secs(60))?;
    for number in 0..rounds(50) {
        // Some of it comes in between.
        let sent: u64 = node1.run_ok(SENT)?.parse()?;
        node1.wait_until(60, &format!("[ $({SENT}) -gt {} ]", sent + (128 << 10)))?;
        cluster.cut_link(0)?;
        std::thread::sleep(Duration::from_millis(match number % 10 {
            1 => 12_000,
            _ => 300,
        }));
        cluster.restore_link(0)?;
        ensure!(
            node1.run(&format!("test -d /proc/{pid}"))?.success(),
            "all was there before cut {number}"
        );
    }
    cluster.limit_link(0, 0)?;
    node1
        .wait_until(120, &format!("! test -d /proc/{pid}"))
        .with_context(|| format!("{:?} {:?}", agents.log(0), agents.log(1)))?;
    drop(moving);
    workload.ensure_only_in(cluster, 1)?;
    workload.wait_for_beat(node2)?;
    workload.finish(node2)?;
    Ok(())
}

/// A program is moved on while most of its memory is still where it was.
fn moved_on(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?.by("post-copy");
    let workload = Workload::start(cluster.guest(0), "anon_memory large=32")?;
    cluster.limit_link(0, 50)?;
    let command = format!("migrate --json --strategy post-copy {} node2", workload.pid);
    let first = agents.spawn(0, &command)?;
    let runs = "\"thaw\"}: done";
    agents.wait_for_log(1, runs, Duration::from_secs(60))?;
    let report = agents.migrate(1, workload.pid, 0)?;
    drop(first);
    let log = agents.log(1)?;
    ensure!(
        log.contains("waiting for post-copy to complete"),
        "all had come before: {report}\n{log}"
    );
    cluster.limit_link(0, 0)?;
    workload.ensure_only_in(cluster, 0)?;
    workload.finish(cluster.guest(0))?;
    Ok(())
}

/// All of them.
pub(crate) const STRATEGIES: [&str; 6] = [
    "pre-copy",
    "post-copy",
    "hybrid --streams 3",
    STORE,
    "stop-and-copy",
    "auto",
];

/// Moves a program as often, by one strategy after the other, and tells what that was like. Gives where it is in the end.
fn move_by_all(cluster: &Cluster, workload: &Workload, moves: usize) -> Result<usize> {
    let mut agents = agents(cluster)?;
    // How often, and the longest downtime in µs.
    let mut figures = [(0, 0); STRATEGIES.len()];
    for number in 0..moves {
        // Another order each time, so that each strategy goes both ways.
        let index = (number + number / STRATEGIES.len()) % STRATEGIES.len();
        let strategy = STRATEGIES[index];
        agents = agents.by(strategy);
        let (from, to) = (number % 2, (number + 1) % 2);
        let report = migrate(cluster, &agents, workload, from, to)
            .with_context(|| format!("{strategy}, move {number}"))?;
        workload.wait_for_beat(cluster.guest(to))?;
        let told: Value = serde_json::from_str(&report)?;
        let downtime = told["downtime_us"].as_u64().context("no downtime")?;
        let (count, longest) = &mut figures[index];
        (*count, *longest) = (*count + 1, downtime.max(*longest));
        if (number + 1) % 50 == 0 || number + 1 == moves {
            println!("          {} of {moves} moves", number + 1);
        }
    }
    for (strategy, (count, longest)) in STRATEGIES.iter().zip(figures) {
        println!(
            "          {strategy}: {count}, downtime up to {} ms",
            longest / 1000
        );
    }
    Ok(moves % 2)
}

fn hammered(cluster: &Cluster) -> Result<()> {
    let workload = Workload::start(
        cluster.guest(0),
        "memory_writes large=2 rest=4 sleep=10 pause=100",
    )?;
    let moves = if is_thorough() { 500 } else { STRATEGIES.len() };
    let end = move_by_all(cluster, &workload, moves)?;
    workload.finish(cluster.guest(end))?;
    Ok(())
}

fn lossy(cluster: &Cluster) -> Result<()> {
    let workload = Workload::start(cluster.guest(0), "memory_writes large=4")?;
    for index in 0..2 {
        cluster.delay_link(index, 5, 1)?;
    }
    let end = move_by_all(cluster, &workload, STRATEGIES.len());
    for index in 0..2 {
        cluster.delay_link(index, 0, 0)?;
    }
    workload.finish(cluster.guest(end?))?;
    Ok(())
}

fn streams(cluster: &Cluster) -> Result<()> {
    // The ports of connections that have carried a megabyte.
    const BUSY: &str = "ss -HOtin dport = :7788 | grep -E 'bytes_acked:[0-9]{7}' | awk '{ sub(/.*:/, \"\", $4); print $4 }'";
    let agents = agents(cluster)?.by("pre-copy --streams 3");
    let node1 = cluster.guest(0);
    let workload = Workload::start(node1, "bench_victim size=24 processes=5 pause=50")?;
    cluster.limit_link(0, 10)?;
    let command = format!(
        "migrate --strategy stop-and-copy --streams 3 {} node2",
        workload.pid
    );
    let moving = agents.spawn(0, &command)?;
    node1.wait_until(60, &format!("[ $({BUSY} | wc -l) = 3 ]"))?;
    node1.run_ok(&format!("ss --kill --tcp sport = :$({BUSY} | head -n 1)"))?;
    let broken = moving.wait(Duration::from_secs(60))?;
    cluster.limit_link(0, 0)?;
    ensure!(!broken.success(), "{broken}");
    workload.ensure_only_in(cluster, 0)?;
    workload.wait_for_beat(node1)?;
    let moved = agents.pmigctl(0, &command)?;
    ensure!(moved.success(), "{moved}");
    workload.finish(cluster.guest(1))?;
    travel_with(cluster, &agents, "memory_writes", &[1])
}

fn soft_dirty(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?.by("pre-copy");
    let node1 = cluster.guest(0);
    let workload = Workload::start(node1, "memory_writes large=16 rest=4 sleep=20")?;
    node1.run_ok("mv /dev/userfaultfd /dev/away")?;
    let report = migrate(cluster, &agents, &workload, 0, 1);
    node1.run_ok("mv /dev/away /dev/userfaultfd")?;
    let report: Value = serde_json::from_str(&report?)?;
    ensure!(report["pages_ahead"].as_u64() > Some(1000), "{report}");
    workload.finish(cluster.guest(1))?;
    Ok(())
}

/// Where both guests see the same files.
const STORE: &str = "flush --store /shared";

fn each_strategy(cluster: &Cluster) -> Result<()> {
    let mut agents = agents(cluster)?;
    let workload = Workload::start(cluster.guest(0), "memory_writes large=2 sleep=20")?;
    let mut here = 0;
    for strategy in STRATEGIES {
        agents = agents.by(strategy);
        migrate(cluster, &agents, &workload, here, 1 - here).context(strategy)?;
        here = 1 - here;
        workload
            .wait_for_beat(cluster.guest(here))
            .context(strategy)?;
    }
    workload.finish(cluster.guest(here)).map(drop)
}

fn flush(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let workload = Workload::start(node1, "anon_memory large=48")?;
    for (store, reason) in [
        ("/run/pmig-nowhere", "No such file"),
        // Both have it, each its own.
        ("/run", "No such file"),
    ] {
        let command = format!("migrate --json --store {store} {} node2", workload.pid);
        let refused = agents.pmigctl(0, &command)?;
        let is_told = ["\"store-unavailable\"", reason, store]
            .iter()
            .all(|text| refused.text().contains(text));
        ensure!(!refused.success() && is_told, "{refused}");
        workload.ensure_only_in(cluster, 0)?;
        workload.wait_for_beat(node1)?;
    }
    let agents = agents.by(STORE);
    migrate(cluster, &agents, &workload, 0, 1)?;
    // Nobody needs the source for what the program has not touched yet.
    cluster.cut_link(0)?;
    let checked = workload.finish(node2);
    cluster.restore_link(0)?;
    checked?;
    for program in ["memory_writes", "forked_memory"] {
        travel_with(cluster, &agents, program, &[1])?;
    }
    let left = node1.run_ok("ls /shared | grep ^pmig- || true")?;
    ensure!(left.is_empty(), "{left} are left in the store");
    Ok(())
}

/// What a program has that writes somewhat faster than the link takes it is nearly all there when it stops.
fn slow(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?.by("pre-copy");
    let workload = Workload::start(cluster.guest(0), "memory_writes large=16 rest=2")?;
    cluster.limit_link(0, 50)?;
    let report = migrate(cluster, &agents, &workload, 0, 1)?;
    cluster.limit_link(0, 0)?;
    let told: Value = serde_json::from_str(&report)?;
    let number = |name: &str| told[name].as_u64().unwrap_or(0);
    let (ahead, all) = (number("pages_ahead"), number("pages"));
    println!("          {ahead} of {all} pages came ahead");
    let log = agents.log(0)?;
    ensure!(log.contains("dirty memory faster"), "{report}\n{log}");
    workload.finish(cluster.guest(1))?;
    Ok(())
}

/// What nobody writes to is on the destination before the program stops.
fn idle_memory(cluster: &Cluster) -> Result<()> {
    const PAGES: u64 = 48 << 8;
    let mut agents = agents(cluster)?;
    let workload = Workload::start(cluster.guest(0), "anon_memory large=48")?;
    let mut downtimes = Vec::new();
    // The other way round there would be less to send the second time.
    for (strategy, from, to) in [("auto", 0, 1), ("stop-and-copy", 1, 0)] {
        agents = agents.by(strategy);
        cluster.limit_link(from, 50)?;
        let report = migrate(cluster, &agents, &workload, from, to)?;
        cluster.limit_link(from, 0)?;
        let told: Value = serde_json::from_str(&report)?;
        let number = |name: &str| told[name].as_u64().unwrap_or(0);
        let ahead = number("pages_ahead");
        let last = number("pages") - ahead;
        let expected = if strategy == "auto" { ahead } else { last };
        ensure!(expected > PAGES && ahead.min(last) < PAGES / 4, "{report}");
        downtimes.push(number("downtime_us"));
    }
    // By how much depends on what else the machine has to do.
    ensure!(
        downtimes[0] < downtimes[1],
        "it stood still for {downtimes:?} µs"
    );
    workload.finish(cluster.guest(0))?;
    Ok(())
}

fn relocations(cluster: &Cluster) -> Result<()> {
    const PAGES: u64 = 4 << 8;
    let mut agents = agents(cluster)?;
    for strategy in ["auto", "hybrid", STORE] {
        agents = agents.by(strategy);
        let victim = "bench_victim size=2 relocated=4 processes=3 pause=50";
        let workload = Workload::start(cluster.guest(0), victim)?;
        let report = migrate(cluster, &agents, &workload, 0, 1)?;
        let told: Value = serde_json::from_str(&report)?;
        let number = |name: &str| told[name].as_u64().context("no count of pages");
        let (all, ahead) = (number("pages")?, number("pages_ahead")?);
        // The children inherit them.
        ensure!(all - ahead < PAGES / 4 && all < 3 * PAGES, "{report}");
        workload.finish(cluster.guest(1))?;
    }
    Ok(())
}

fn head_start(cluster: &Cluster) -> Result<()> {
    const LEAST: u64 = 4 << 20;
    let (agents, node1) = (agents(cluster)?.by("pre-copy"), cluster.guest(0));
    let sent = || -> Result<u64> {
        let text = node1.run_ok("cat /sys/class/net/eth0/statistics/tx_bytes")?;
        Ok(text.trim().parse()?)
    };
    let workload = Workload::start(node1, "anon_memory large=24")?;
    let command = format!("migrate --strategy pre-copy {} node2", workload.pid);
    let before = sent()?;
    let failed = attempt(&agents, "source:precopy:error", &command)?;
    let early = sent()? - before;
    ensure!(!failed.success() && early > LEAST, "{early}: {failed}");
    without_fault(&agents, 0)?;
    // The destination finds out late that this cgroup has no room for staging vessels, and gets those pages again.
    for guest in cluster.guests() {
        guest.run_ok("cd /sys/fs/cgroup; echo +pids >cgroup.subtree_control; mkdir tight; echo 9 >tight/pids.max")?;
    }
    let join = format!("echo {} >/sys/fs/cgroup/tight/cgroup.procs", workload.pid);
    node1.run_ok(&join)?;
    let report = migrate(cluster, &agents, &workload, 0, 1)?;
    let told: Value = serde_json::from_str(&report)?;
    let number = |name: &str| told[name].as_u64().unwrap_or(0);
    let is_resent = number("bytes") + number("zero_pages") * 4096 > number("pages") * 4096 + LEAST;
    ensure!(is_resent && number("pages_ahead") > 24 << 8, "{report}");
    workload.finish(cluster.guest(1))?;
    for guest in cluster.guests() {
        guest.wait_until(30, "cd /sys/fs/cgroup; [ ! -d tight ] || rmdir tight")?;
    }
    // Compression begins and ends within the head start.
    let workload = Workload::start(node1, "memory_writes large=8 piece=64 sleep=50")?;
    cluster.limit_link(0, 10)?;
    migrate(cluster, &agents, &workload, 0, 1)?;
    cluster.limit_link(0, 0)?;
    let log = agents.log(0)?;
    let is_early = |line: &str| line.contains("was compressed") && line.contains("prepare");
    ensure!(log.lines().any(is_early), "{log}");
    workload.finish(cluster.guest(1)).map(drop)
}

fn late_fork(cluster: &Cluster) -> Result<()> {
    const PROGRAM: &str = "
import os, signal
def allocate(*_):
    if os.fork(): return
    own = b'1234' * (6 << 20)
    signal.signal(signal.SIGUSR1, lambda *_: print('WHOLE', own.count(b'1234') >> 20, flush=True))
    print('CHILD', os.getpid(), flush=True)
    while True: signal.pause()
signal.signal(signal.SIGUSR1, allocate)
print('READY', os.getpid(), flush=True)
while True: signal.pause()";
    let (agents, node1) = (agents(cluster)?, cluster.guest(0));
    with_fault(&agents, 1, "destination:prepare:end:delay=10000")?;
    let workload = Workload::launch(node1, "late_fork", &format!("python3 -c \"{PROGRAM}\" LOG"))?;
    let (pid, log) = (workload.pid, &workload.log);
    let migration = agents.spawn(
        0,
        &format!("migrate --json --strategy pre-copy {pid} node2"),
    )?;
    agents.wait_for_log(1, "a fault was asked for here", Duration::from_secs(60))?;
    node1.run_ok(&format!("kill -USR1 {pid}"))?;
    let output = migration.wait(Duration::from_secs(120))?;
    let told: Value = serde_json::from_str(&output.text())?;
    let number = |name: &str| told[name].as_u64().unwrap_or(0);
    let (ahead, all) = (number("pages_ahead"), number("pages"));
    ensure!(ahead > 24 << 8 && all - ahead < 8 << 8, "{output}");
    let node2 = cluster.guest(1);
    node2.run_ok(&format!("pkill -USR1 --parent {pid}"))?;
    node2.wait_until(60, &format!("grep -q '^WHOLE 6' {log}"))?;
    node2.run_ok(&format!("pkill --parent {pid}; kill {pid}"))?;
    without_fault(&agents, 1)
}

/// Over a slow link it would take seconds.
fn wanted_downtime(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?.by("stop-and-copy");
    let workload = Workload::start(cluster.guest(0), "anon_memory large=48")?;
    let command = |downtime: &str| {
        let pid = workload.pid;
        format!("migrate --json --strategy stop-and-copy --max-downtime {downtime} {pid} node2")
    };
    cluster.limit_link(0, 50)?;
    for _ in 0..3 {
        let refused = agents.pmigctl(0, &command("500ms"))?;
        let is_told = refused.text().contains("\"downtime-exceeded\"");
        ensure!(!refused.success() && is_told, "{refused}");
        workload.ensure_only_in(cluster, 0)?;
        workload.wait_for_beat(cluster.guest(0))?;
    }
    cluster.limit_link(0, 0)?;
    let moved = agents.pmigctl(0, &command("1m"))?;
    ensure!(moved.success(), "{moved}");
    workload.finish(cluster.guest(1))?;
    Ok(())
}

/// Moves programs, and their memory by this strategy.
fn by(
    cluster: &Cluster,
    strategy: &'static str,
    programs: &[&str],
    stations: &[usize],
) -> Result<()> {
    let agents = agents(cluster)?.by(strategy);
    let mut programs = programs.iter();
    programs.try_for_each(|program| travel_with(cluster, &agents, program, stations))
}
