// SPDX-License-Identifier: GPL-2.0

//! Tracers and what they trace, moved together.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::agents::Agents;
use qemu_tests::agents::TOOL;
use qemu_tests::Case;
use qemu_tests::Cluster;

use crate::cases::faults::with_fault;
use crate::cases::faults::without_fault;
use crate::cases::refusals::by_name;
use crate::cases::refusals::refuses;
use crate::cases::workload::agents;
use crate::cases::workload::migrate;
use crate::cases::workload::travel;
use crate::cases::workload::travel_with;
use crate::cases::workload::Workload;
use crate::cases::workload::PROGRAMS;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "tracer_moves_with_its_tracees: tracees that run, sleep, make calls and have stopped, there and back",
            |cluster| travel(cluster, "ptrace_stops", &[1, 0, 1]),
        )
        .timeout(180).shares_agents(),
        Case::new(
            "tracing_thread_moves: a tracer that is not the first thread of its process, there and back",
            |cluster| travel(cluster, "ptrace_stops thread=1", &[1, 0]),
        )
        .timeout(180).thorough(),
        Case::new(
            "tracer_moves_with_its_tracees: a tracer hears nothing of a migration that was aborted",
            |cluster| aborted(cluster, "ptrace_stops"),
        )
        .timeout(180).thorough(),
        Case::new(
            "what a tracer does that cannot be moved is refused by name",
            |cluster| by_name(cluster, Some("trace")),
        )
        .timeout(240).thorough(),
        Case::new("a tracer is refused where nobody may trace", forbidden)
            // The setting cannot be taken back: guests of its own.
            .append("pmig.guests=traced")
            .timeout(120).thorough(),
        Case::new(
            "seccomp_tracer_moves: a tracer that filters ask about calls, or whose tracees have none in force, there and back",
            |cluster| travel(cluster, "ptrace_seccomp", &[1, 0]),
        )
        .timeout(180).thorough(),
        Case::new(
            "seccomp_tracer_moves: filters ask nothing twice when a migration is aborted",
            |cluster| aborted(cluster, "ptrace_seccomp"),
        )
        .timeout(180).thorough(),
        Case::new(
            "strace_sees_every_call_once: strace -f of a python program sees every call once, there and back",
            |cluster| strace(cluster, ""),
        )
        .timeout(240).thorough(),
        Case::new(
            "strace_moves_with_seccomp_filters: the same with filters that tell strace of some calls only",
            |cluster| strace(cluster, "--seccomp-bpf -e trace=write,clock_nanosleep,execve"),
        )
        .timeout(240).thorough(),
        Case::new(
            "tracee_outlives_a_killed_tracer: a program whose tracer is killed in the middle of a migration goes on, and takes signals",
            tracer_killed,
        )
        .timeout(180).thorough(),
        Case::new(
            "traced_tracer_moves: a tracer that strace traces itself, there and back",
            chain,
        )
        .timeout(240).thorough(),
        Case::new(
            "gdb_moves_with_its_inferior: gdb at its prompt and the program at a breakpoint, there and back",
            |cluster| travel(cluster, "gdb_session.py state=stopped", &[1, 0]),
        )
        .timeout(300).thorough(),
        Case::new(
            "gdb_moves_with_its_inferior: gdb that was attached to a program, which runs",
            |cluster| travel(cluster, "gdb_session.py state=running attach=1", &[1, 0]),
        )
        .timeout(300)
        .thorough(),
        Case::new(
            "gdb_moves_with_its_inferior: gdb that lets a program pass a breakpoint again and again",
            |cluster| travel(cluster, "gdb_session.py state=passing", &[1, 0]),
        )
        .timeout(300).thorough(),
    ]
}

fn aborted(cluster: &Cluster, command: &str) -> Result<()> {
    let agents = agents(cluster)?;
    let workload = Workload::start(cluster.guest(0), command)?;
    abort(cluster, &agents, &workload)?;
    workload.finish(cluster.guest(0))?;
    Ok(())
}

/// Migrations that fail at different points: everything goes on where it was.
fn abort(cluster: &Cluster, agents: &Agents<'_>, workload: &Workload) -> Result<()> {
    for (index, fault) in [
        (0, "source:capture:error"),
        (0, "source:transfer:error"),
        (1, "destination:rebuild:error"),
    ] {
        with_fault(agents, index, fault)?;
        let outcome = agents.migrate(0, workload.pid, 1);
        without_fault(agents, index)?;
        ensure!(outcome.is_err(), "{fault} has had no effect");
        for _ in 0..3 {
            workload.wait_for_beat(cluster.guest(0))?;
        }
    }
    Ok(())
}

fn tracer_killed(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    let workload = Workload::launch(
        node1,
        "strace",
        &format!(
            "strace -f -o LOG.strace python3 {PROGRAMS}/straced_job.py LOG foreground=1 pause=20"
        ),
    )?;
    let program = node1.run_ok(&format!("pgrep -o -P {}", workload.pid))?;
    with_fault(&agents, 0, "source:transfer:delay=10000")?;
    let command = format!("exec {TOOL} migrate --json {} node2", workload.pid);
    let migration = node1.spawn(&command)?;
    agents.wait_for_log(0, "a fault was asked for here", Duration::from_secs(30))?;
    node1.run_ok(&format!("kill -KILL {}", workload.pid))?;
    let output = migration.wait(Duration::from_secs(90))?;
    ensure!(!output.success(), "{output}");
    without_fault(&agents, 0)?;
    workload.wait_for_beat(node1)?;
    let masks = format!("/proc/{}/task/*/status", program.trim());
    node1.wait_until(
        10,
        &format!("! grep -h ^SigBlk {masks} | grep -qv 0000000000000000"),
    )?;
    workload.finish(node1)?;
    Ok(())
}

fn strace(cluster: &Cluster, options: &str) -> Result<()> {
    let agents = agents(cluster)?;
    let workload = Workload::launch(
        cluster.guest(0),
        "strace",
        &format!("strace -f {options} -s 64 -o LOG.strace python3 {PROGRAMS}/straced_job.py LOG foreground=1 pause=20"),
    )?;
    for (from, to) in [(0, 1), (1, 0)] {
        workload.wait_for_beat(cluster.guest(from))?;
        if from == 0 {
            abort(cluster, &agents, &workload)?;
        }
        agents
            .migrate(from, workload.pid, to)
            .with_context(|| workload.text(cluster.guest(from)).unwrap_or_default())?;
        ensure!(
            workload.processes(cluster.guest(from))?.is_empty(),
            "it is still where it was"
        );
        workload.wait_for_beat(cluster.guest(to))?;
    }
    let text = workload.finish(cluster.guest(0))?;
    let count: usize = text
        .lines()
        .find_map(|line| line.split_once("iterations="))
        .and_then(|(_, count)| count.parse().ok())
        .with_context(|| text.clone())?;
    let seen = cluster
        .guest(0)
        .run_ok(&format!("cat {}.strace", workload.log))?;
    check_trace(&seen, count)
}

fn chain(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    let mut workload = Workload::launch(
        node1,
        "chain",
        &format!("strace -e trace=wait4,clock_nanosleep -o LOG.strace {PROGRAMS}/ptrace_stops LOG foreground=1 rounds=2"),
    )?;
    // What is moved begins with strace.
    let parent = node1.run_ok(&format!("ps -o ppid= {}", workload.pid))?;
    workload.pid = parent.trim().parse()?;
    abort(cluster, &agents, &workload)?;
    for (from, to) in [(0, 1), (1, 0)] {
        migrate(cluster, &agents, &workload, from, to)?;
        workload.wait_for_beat(cluster.guest(to))?;
    }
    workload.finish(node1)?;
    let seen = node1.run_ok(&format!("cat {}.strace", workload.log))?;
    // What a signal interrupts, it follows.
    let lines = || seen.lines();
    let odd = lines()
        .zip(lines().skip(1))
        .find(|(line, next)| line.contains("= ? ERESTART") && !next.starts_with("---"));
    ensure!(odd.is_none(), "an interruption was seen: {odd:?}");
    ensure!(
        seen.contains("+++ exited with 0 +++"),
        "the end was not seen"
    );
    Ok(())
}

/// The destination has the strictest setting of Yama.
fn forbidden(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let node2 = cluster.guest(1);
    node2.run_ok("sysctl -q -w kernel.yama.ptrace_scope=3")?;
    let workload = Workload::start(cluster.guest(0), "ptrace_stops")?;
    refuses(&agents, workload.pid, "trace-forbidden")?;
    workload.wait_for_beat(cluster.guest(0))?;
    workload.finish(cluster.guest(0))?;
    // Others move, although their vessels cannot use `pidfd_getfd`.
    travel_with(cluster, &agents, "anon_memory", &[1])
}

/// All numbers were seen to be written, in their order, and every call that has begun has ended.
fn check_trace(text: &str, count: usize) -> Result<()> {
    let mut numbers = Vec::new();
    check_calls(text)?;
    for line in text.lines() {
        let line = line.split_once(' ').map_or("", |(_, line)| line.trim());
        let is_own = |line: &str| {
            let (_, rest) = line.split_once(", \"")?;
            let (number, rest) = rest.split_once("\\n\", ")?;
            let number: usize = number.parse().ok()?;
            (line.starts_with("write(")
                && rest.ends_with(&format!("= {}", number.to_string().len() + 1)))
            .then_some(number)
        };
        numbers.extend(is_own(line));
    }
    let all: Vec<usize> = (0..count).collect();
    let wrong = numbers.iter().zip(&all).position(|(a, b)| a != b);
    ensure!(
        numbers == all,
        "{count} numbers were written, {} were seen; the first difference is at {wrong:?}",
        numbers.len()
    );
    Ok(())
}

/// Every call that has begun has ended, and none was seen to be interrupted or continued.
fn check_calls(text: &str) -> Result<()> {
    let mut begun: BTreeMap<&str, &str> = BTreeMap::new();
    for line in text.lines() {
        let (pid, line) = line.split_once(' ').context("a line without a PID")?;
        let line = line.trim();
        if line.ends_with("<unfinished ...>") {
            let before = begun.insert(pid, line);
            ensure!(
                before.is_none(),
                "{pid} {line}\nbegins inside of {before:?}"
            );
        } else if line.starts_with("<... ") {
            ensure!(begun.remove(pid).is_some(), "{pid} {line}\nhas not begun");
        } else if line.starts_with("+++") {
            begun.remove(pid);
        } else if !line.starts_with("---") {
            let before = begun.get(pid);
            ensure!(before.is_none(), "{pid} {line}\ncomes inside of {before:?}");
        }
        ensure!(
            !line.contains("restart_syscall") && !line.contains("clock_nanosleep(resuming"),
            "a call was seen twice: {line}"
        );
        let sleeps = line.contains("clock_nanosleep") && line.contains("= ?");
        ensure!(!sleeps, "an interruption was seen: {line}");
    }
    ensure!(
        text.contains("+++ exited with 0 +++"),
        "the end was not seen"
    );
    Ok(())
}
