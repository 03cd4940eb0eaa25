// SPDX-License-Identifier: GPL-2.0

//! Something goes wrong at each point of a migration: exactly one copy runs in the end, and the next attempt works.

use std::time::Duration;
use std::time::Instant;

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::agents::Agents;
use qemu_tests::agents::TOOL;
use qemu_tests::command::Output;
use qemu_tests::command::Running;
use qemu_tests::extent::rounds;
use qemu_tests::extent::some_of;
use qemu_tests::rig::patience;
use qemu_tests::rig::scaled;
use qemu_tests::Case;
use qemu_tests::Cluster;
use qemu_tests::Guest;

use crate::cases::refusals::exit;
use crate::cases::strategies::STRATEGIES;
use crate::cases::workload::agents;
use crate::cases::workload::migrate;
use crate::cases::workload::Workload;
use crate::cases::workload::PROGRAMS;

/// What can go wrong on either side, and at which points of a migration. A phase is meant at its beginning.
const FAULTS: &[(&str, &[&str])] = &[
    (
        "kill",
        &[
            "negotiate",
            "admit",
            "prepare",
            "freeze",
            "capture",
            "transfer",
            "rebuild",
            "rebuild:end",
            "commit",
            "commit:end",
            "thaw",
            "thaw:end",
            "release",
        ],
    ),
    (
        "disconnect",
        &["prepare", "freeze", "transfer", "rebuild", "commit", "thaw"],
    ),
    (
        "error",
        &["prepare", "freeze", "capture", "transfer", "rebuild"],
    ),
];

/// One fault in each phase. Those of a group are given to one agent, and each attempt gets as far as the next one.
const ONE_IN_EACH_PHASE: [&[&str]; 7] = [
    &["negotiate:error", "admit:error", "prepare:kill"],
    &["precopy:error", "freeze:error", "capture:kill"],
    &["transfer:error", "rebuild:disconnect"],
    &["commit:end:kill"],
    &["thaw:disconnect"],
    &["postcopy:disconnect"],
    &["release:kill"],
];

/// Is moved two thousand times in a thorough run, so it does little: it notices a second copy, and checks its memory in the end.
pub(crate) const VICTIM: &str = "bench_victim size=1 threads=2 pulse=0 pause=150";

/// The phases in which a process stands still and may stay.
const FROZEN: &[&str] = &["capture", "transfer", "rebuild"];

/// The phases in which the link is cut.
const CUTS: &[&str] = &["prepare", "freeze", "transfer", "commit", "thaw"];

/// The name of each side, by the number of its guest.
pub(crate) const SIDES: [&str; 2] = ["source", "destination"];

pub(crate) fn cases() -> Vec<Case> {
    let mut cases = Vec::new();
    for (index, side) in SIDES.iter().enumerate() {
        let name = format!(
            "one_copy_after_a_fault: one fault in each phase of the {side} leaves exactly one copy"
        );
        cases.push(Case::new(name, move |cluster| each_phase(cluster, index)).timeout(240));
    }
    for &(action, points) in FAULTS {
        for (index, side) in SIDES.iter().enumerate() {
            let name = format!("one_copy_sweep: {action} on the {side} in each phase");
            cases.push(
                Case::new(name, move |cluster| {
                    each_point(cluster, index, action, points)
                })
                .thorough()
                .timeout(900 * u64::from(rounds(20))),
            );
        }
    }
    cases.extend([
        Case::new("abort_resumes_soon: a process runs again within 200 ms whatever ends its migration", soon).thorough().timeout(1800),
        Case::new("one_copy_with_a_full_disk: the journal of either host finds no more room", full_disk).thorough().timeout(300),
        Case::new("one_copy_after_a_crash: the host that does not own the process loses its power, and comes back", crash).thorough().spoils().timeout(300),
        Case::new("outage_obeys_peer_timeout: a migration outlasts an outage that is shorter than --peer-timeout", outage).timeout(200),
        Case::new(
            "one_copy_sweep: the link is cut in each phase and comes back",
            |cluster| cut(cluster, Duration::from_secs(4)),
        )
        .timeout(600).thorough(),
        Case::new(
            "one_copy_sweep: the link is cut for long around the commit",
            cut_around_commit,
        )
        .timeout(300).thorough(),
        Case::new(
            "abort_resumes_the_source: the destination runs out of memory",
            out_of_memory,
        )
        .timeout(180).thorough(),
        Case::new(
            "abort_resumes_the_source: the time for a migration is over",
            timeout,
        )
        .timeout(120).thorough(),
        Case::new(
            "a destination that takes its time gets all pages",
            slow_destination,
        )
        .timeout(120).thorough(),
        Case::new(
            "both agents die while a process is frozen, and come back",
            both_die,
        )
        .timeout(180).thorough(),
        Case::new(
            "an error, and an agent that dies, while processes of a tree with namespaces of its own exchange memory",
            exchange,
        )
        .timeout(240).thorough(),
        Case::new(
            "an administrator decides where a host has gone for good",
            resolved_by_hand,
        )
        .timeout(120).thorough(),
        Case::new(
            "the parent hears nothing of a migration that was aborted",
            parent,
        )
        .timeout(120).thorough(),
    ]);
    cases
}

/// Lets the agent of a guest have one fault.
pub(crate) fn with_fault(agents: &Agents<'_>, index: usize, fault: &str) -> Result<()> {
    agents.stop(index)?;
    agents.start_with(index, &["--fault", fault])
}

/// Lets the first guest try something that meets with this fault. An agent that dies of it comes back at once.
pub(crate) fn attempt(agents: &Agents<'_>, fault: &str, command: &str) -> Result<Output> {
    let index = usize::from(fault.starts_with("destination"));
    with_fault(agents, index, fault)?;
    if !fault.ends_with(":kill") {
        return agents.pmigctl(0, command);
    }
    let running = agents.spawn(0, command)?;
    agents.wait_for_death(index, Duration::from_secs(120))?;
    agents.start(index)?;
    running.wait(Duration::from_secs(60))
}

/// Lets something happen in a system call of the agent's thread that serves its peer: `how` is as strace injects it.
pub(crate) fn strike(guest: &Guest, call: &str, how: &str) -> Result<Running> {
    let mut strace = guest.spawn(&format!(
        "exec strace -o /dev/null -e trace={call} -e inject={call}:{how} $(
            for thread in /proc/$(pgrep -ox pmigctl)/task/*; do
                grep -qx peer $thread/comm && echo -p ${{thread##*/}}
            done
        )"
    ))?;
    strace.wait_for_line("attached", Duration::from_secs(8))?;
    Ok(strace)
}

/// An agent without faults again.
pub(crate) fn without_fault(agents: &Agents<'_>, index: usize) -> Result<()> {
    agents.stop(index)?;
    agents.start(index)
}

/// The fault has had its effect: everybody is well again, one copy runs, and it can be moved.
pub(crate) fn recover(
    cluster: &Cluster,
    agents: &Agents<'_>,
    workload: &Workload,
    during: &str,
) -> Result<()> {
    let here = workload
        .wait_for_one_copy(cluster)
        .with_context(|| during.to_owned())?;
    try_again(cluster, agents, workload, here, during)?;
    workload.finish(cluster.guest(1 - here))?;
    let status = agents.pmigctl(0, "status --json")?;
    ensure!(status.success(), "{during}: {status}");
    Ok(())
}

/// Moves a program from the guest in which a fault has left it to the other one.
pub(crate) fn try_again(
    cluster: &Cluster,
    agents: &Agents<'_>,
    workload: &Workload,
    here: usize,
    during: &str,
) -> Result<()> {
    let there = 1 - here;
    // What is left of the failed attempt may take a moment to be noticed; but not for ever.
    let deadline = Instant::now() + patience(Duration::from_secs(40));
    let mut first = None;
    loop {
        let Err(error) = migrate(cluster, agents, workload, here, there) else {
            return Ok(());
        };
        let first = first.get_or_insert(error);
        ensure!(
            Instant::now() < deadline,
            "the second attempt fails: {first:#}\nthe first: {during}"
        );
        std::thread::sleep(Duration::from_millis(500));
        workload.wait_for_one_copy(cluster)?;
        if workload.processes(cluster.guest(there))? == [workload.pid] {
            return Ok(());
        }
    }
}

fn each_phase(cluster: &Cluster, index: usize) -> Result<()> {
    const PATIENCE: Duration = Duration::from_secs(30);
    let agents = agents(cluster)?;
    let workload = Workload::start(cluster.guest(0), VICTIM)?;
    let command = format!("migrate --json --strategy hybrid {} node2", workload.pid);
    let mut is_undone = true;
    for group in ONE_IN_EACH_PHASE {
        let faults = group
            .iter()
            .map(|at| format!("--fault={}:{at}", SIDES[index]));
        let faults: Vec<String> = faults.collect();
        agents.stop(index)?;
        agents.start_with(
            index,
            &faults.iter().map(String::as_str).collect::<Vec<_>>(),
        )?;
        for fault in group {
            let phase = fault.split(':').next().unwrap_or(fault);
            is_undone &= phase != "commit";
            let moving = agents.spawn(0, &command)?;
            let struck = format!("\"{phase}\"}}: a fault was asked for here");
            agents.wait_for_log(index, &struck, PATIENCE)?;
            if fault.ends_with(":kill") {
                agents.wait_for_death(index, PATIENCE)?;
                agents.start(index)?;
            }
            let told = moving.wait(2 * PATIENCE)?;
            let during = format!("{fault}: {told}");
            // An arrival that was not confirmed is listed after that.
            let status =
                format!("{TOOL} status | grep -v -e '^Relay failures:' -e 'not confirmed'");
            let is_idle = format!("[[ $({status}) = *'no active migrations' ]]");
            cluster
                .in_each_guest(|_, guest| guest.wait_until(60, &is_idle))
                .context(during.clone())?;
            let here = workload
                .wait_for_one_copy(cluster)
                .context(during.clone())?;
            ensure!(!is_undone || here == 0, "it has moved in spite of {during}");
            ensure!(!told.success() || here == 1, "it has not moved: {during}");
            if here == 1 {
                try_again(cluster, &agents, &workload, 1, &during)?;
            }
        }
    }
    workload.finish(cluster.guest(0)).map(drop)
}

fn each_point(cluster: &Cluster, index: usize, action: &str, points: &[&str]) -> Result<()> {
    let agents = agents(cluster)?;
    let side = SIDES.get(index).context("there are two sides")?;
    let mut failures = Vec::new();
    // `auto`, which is the last one, comes first: a usual run has no other.
    let strategies = STRATEGIES.iter().rev().cycle().take(rounds(20) as usize);
    for (strategy, point) in strategies.flat_map(|by| points.iter().map(move |at| (by, at))) {
        let fault = format!("{side}:{point}:{action}");
        if let Err(error) = one_fault(cluster, &agents, index, &fault, strategy) {
            failures.push(format!("{fault}, {strategy}: {error:#}"));
            begin_anew(cluster, &agents)?;
        }
    }
    ensure!(
        failures.is_empty(),
        "{} of {}:\n{}",
        failures.len(),
        points.len() * rounds(20) as usize,
        failures.join("\n\n")
    );
    Ok(())
}

/// As if nothing had been.
fn begin_anew(cluster: &Cluster, agents: &Agents<'_>) -> Result<()> {
    for (index, guest) in cluster.guests().iter().enumerate() {
        cluster.restore_link(index)?;
        // An agent that has died already cannot be killed.
        let _ = agents.kill(index);
        guest.run(
            "pkill -KILL -x pmigctl; pkill -KILL -f '^[/]pmig/workloads'; sleep 0.2
            rm -rf /var/lib/pmig /run/pmig",
        )?;
        agents.start(index)?;
    }
    Ok(())
}

fn one_fault(
    cluster: &Cluster,
    agents: &Agents<'_>,
    index: usize,
    fault: &str,
    strategy: &str,
) -> Result<()> {
    let node1 = cluster.guest(0);
    let workload = Workload::start(node1, VICTIM)?;
    let command = format!(
        "migrate --json --timeout {} --strategy {strategy} {} node2",
        scaled(Duration::from_secs(20)).as_secs(),
        workload.pid
    );
    let output = attempt(agents, fault, &command)?;
    if !fault.ends_with(":kill") {
        agents.wait_for_log(index, "a fault was asked for here", Duration::from_secs(30))?;
    }
    recover(cluster, agents, &workload, &format!("{output}"))
}

/// Cuts the link while the source waits in each phase.
fn cut(cluster: &Cluster, gone: Duration) -> Result<()> {
    let agents = agents(cluster)?;
    let mut failures = Vec::new();
    for phase in CUTS {
        let fault = format!("source:{phase}:delay=1500");
        let one = || -> Result<()> {
            let node1 = cluster.guest(0);
            let workload = Workload::start(node1, VICTIM)?;
            with_fault(&agents, 0, &fault)?;
            let migration = node1.spawn(&format!(
                "exec {TOOL} migrate --json --timeout 30 {} node2",
                workload.pid
            ))?;
            agents.wait_for_log(0, "a fault was asked for here", Duration::from_secs(30))?;
            cluster.cut_link(1)?;
            std::thread::sleep(gone);
            cluster.restore_link(1)?;
            let output = migration.wait(Duration::from_secs(90))?;
            workload
                .wait_for_one_copy(cluster)
                .with_context(|| format!("{output}"))?;
            without_fault(&agents, 0)?;
            recover(cluster, &agents, &workload, &format!("{output}"))
        };
        if let Err(error) = one() {
            failures.push(format!("{phase}: {error:#}"));
            begin_anew(cluster, &agents)?;
        }
    }
    ensure!(
        failures.is_empty(),
        "{} of {}:\n{}",
        failures.len(),
        CUTS.len(),
        failures.join("\n\n")
    );
    Ok(())
}

/// The outage is longer than the `TCP_USER_TIMEOUT` of new connections.
fn outage(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let timeout = ["--peer-timeout", "90"];
    agents.stop(0)?;
    agents.stop(1)?;
    agents.start_with(
        0,
        &[&timeout[..], &["--fault", "source:transfer:delay=30000"]].concat(),
    )?;
    agents.start_with(1, &timeout)?;
    let workload = Workload::start(cluster.guest(0), VICTIM)?;
    let migration = agents.spawn(0, &format!("migrate {} node2", workload.pid))?;
    agents.wait_for_log(0, "a fault was asked for here", Duration::from_secs(30))?;
    // The control connection is busy now, and the page connections are idle.
    cluster.cut_link(1)?;
    std::thread::sleep(Duration::from_secs(11));
    cluster.restore_link(1)?;
    let output = migration.wait(Duration::from_secs(120))?;
    ensure!(output.success(), "{output}");
    workload.finish(cluster.guest(1)).map(drop)
}

/// The link is gone for longer than anybody waits, just when the decision is made. Meanwhile no copy or one copy runs.
fn cut_around_commit(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    for point in some_of(&[
        "source:commit:end",
        "source:commit:begin",
        "source:thaw:begin",
    ]) {
        let workload = Workload::start(node1, "anon_memory large=8")?;
        with_fault(&agents, 0, &format!("{point}:delay=1500"))?;
        let migration = node1.spawn(&format!(
            "exec {TOOL} migrate --json {} node2",
            workload.pid
        ))?;
        agents.wait_for_log(0, "a fault was asked for here", Duration::from_secs(30))?;
        cluster.cut_link(1)?;
        for _ in 0..25 {
            workload.ensure_unharmed(node1)?;
            std::thread::sleep(Duration::from_secs(1));
        }
        cluster.restore_link(1)?;
        let output = migration.wait(Duration::from_secs(60))?;
        workload
            .wait_for_one_copy(cluster)
            .with_context(|| format!("{point}: {output}"))?;
        without_fault(&agents, 0)?;
        recover(cluster, &agents, &workload, &format!("{point}: {output}"))?;
    }
    Ok(())
}

/// From the order to kill until this machine sees a heartbeat: more than it really takes. The middle one of several times counts, since
/// guests share processors.
fn soon(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    let workload = Workload::start(node1, "needs need=nothing pause=10")?;
    let faults = FAULTS
        .iter()
        .flat_map(|(action, _)| [(0, *action), (1, *action)]);
    // While the destination takes its time the tool is killed.
    for (index, action) in faults.chain([(1, "delay=60000")]) {
        let mut times = Vec::new();
        for point in FROZEN
            .iter()
            .cycle()
            .take(FROZEN.len() * rounds(20) as usize)
        {
            with_fault(
                &agents,
                index,
                &format!("{}:{point}:{action}", SIDES[index]),
            )?;
            let moving = agents.spawn(0, &format!("migrate {} node2", workload.pid))?;
            agents.wait_for_log(index, "a fault was asked for here", Duration::from_secs(30))?;
            let (beat, begin) = (workload.beat(node1)?, Instant::now());
            if action.starts_with("delay") {
                moving.signal(libc::SIGKILL)?;
            }
            while workload.beat(node1)? == beat {
                ensure!(begin.elapsed().as_secs() < 30, "it does not run again");
                std::thread::sleep(Duration::from_millis(2));
            }
            times.push(begin.elapsed());
            let told = moving.wait(Duration::from_secs(60))?;
            ensure!(!told.success(), "{point}:{action}: {told}");
        }
        without_fault(&agents, index)?;
        times.sort();
        let (median, most) = (times[times.len() / 2], times[times.len() - 1]);
        println!(
            "          {}, {action}: {median:.0?}, at most {most:.0?}",
            SIDES[index]
        );
        ensure!(median < scaled(Duration::from_millis(200)), "{times:?}");
    }
    recover(cluster, &agents, &workload, "at last")
}

fn full_disk(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    for (index, guest) in cluster.guests().iter().enumerate() {
        agents.stop(index)?;
        guest.run_ok("mount -t tmpfs -o size=1m small /var/lib/pmig")?;
        agents.start(index)?;
        // As on a copy-on-write file system, the zeros after the last line then reserve nothing.
        guest.run_ok("fallocate --dig-holes /var/lib/pmig/journal")?;
        guest.run_ok("! cat /dev/zero >/var/lib/pmig/hog")?;
        // Until the last page of the journal is full as well.
        let (workload, output) = loop {
            let workload = Workload::start(cluster.guest(0), "needs need=nothing")?;
            let output = agents.pmigctl(0, &format!("migrate {} node2", workload.pid))?;
            if !output.success() {
                break (workload, output);
            }
            workload.finish(cluster.guest(1))?;
        };
        ensure!(output.errors().contains("[journal-error]"), "{output}");
        guest.run_ok("rm /var/lib/pmig/hog")?;
        recover(cluster, &agents, &workload, &format!("{output}"))?;
        agents.stop(index)?;
        guest.run_ok("umount /var/lib/pmig")?;
        agents.start(index)?;
    }
    Ok(())
}

/// Just when the source has decided and the destination has not heard it.
fn crash(cluster: &Cluster) -> Result<()> {
    for (crashes, survives) in [(1, 0), (0, 1)] {
        let agents = agents(cluster)?;
        let workload = Workload::start(cluster.guest(0), "anon_memory large=8")?;
        with_fault(&agents, 0, "source:commit:end:delay=10000")?;
        let _moving = agents.spawn(0, &format!("migrate {} node2", workload.pid))?;
        agents.wait_for_log(0, "a fault was asked for here", Duration::from_secs(30))?;
        cluster.guest(crashes).pass_log()?;
        cluster.guest(crashes).kill_qemu();
        cluster.guest(crashes).power_on_again()?;
        agents.load(crashes)?;
        agents.start(crashes)?;
        ensure!(workload.wait_for_one_copy(cluster)? == survives);
        recover(cluster, &agents, &workload, SIDES[crashes])?;
        agents.stop(0)?;
        agents.stop(1)?;
    }
    Ok(())
}

fn out_of_memory(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let workload = Workload::start(node1, "anon_memory large=96")?;
    // The vessel is a child of the agent, so it is in the agent's cgroup.
    node2.run_ok(
        "mountpoint -q /sys/fs/cgroup || mount -t cgroup2 cgroup2 /sys/fs/cgroup
        echo +memory >/sys/fs/cgroup/cgroup.subtree_control
        mkdir -p /sys/fs/cgroup/small
        echo 40M >/sys/fs/cgroup/small/memory.max
        echo 0 >/sys/fs/cgroup/small/memory.swap.max 2>/dev/null || true
        pgrep -o -f '^[/]pmig/pmigctl agent' >/sys/fs/cgroup/small/cgroup.procs",
    )?;
    let output = agents.pmigctl(
        0,
        &format!("migrate --json --timeout 60 {} node2", workload.pid),
    )?;
    ensure!(
        !output.success(),
        "it has found memory that is not there\n{output}"
    );
    let here = workload.wait_for_one_copy(cluster)?;
    ensure!(here == 0, "it is not where it was\n{output}");
    let _ = agents.kill(1);
    node2.run("for pid in $(cat /sys/fs/cgroup/small/cgroup.procs); do kill -KILL $pid; done; sleep 0.5; rmdir /sys/fs/cgroup/small")?;
    node2.mark_log()?; // the kernel has told of the lack of memory
    agents.start(1)?;
    recover(cluster, &agents, &workload, &format!("{output}"))
}

fn timeout(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    let workload = Workload::start(node1, "anon_memory large=8")?;
    with_fault(&agents, 0, "source:transfer:delay=8000")?;
    let output = agents.pmigctl(
        0,
        &format!("migrate --json --timeout 2 {} node2", workload.pid),
    )?;
    ensure!(!output.success(), "{output}");
    ensure!(
        workload.wait_for_one_copy(cluster)? == 0,
        "it is not where it was\n{output}"
    );
    without_fault(&agents, 0)?;
    recover(cluster, &agents, &workload, &format!("{output}"))
}

/// For longer than a peer may be silent, and than the kernel tries to get rid of what it has to send.
fn slow_destination(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let workload = Workload::start(cluster.guest(0), "anon_memory large=64")?;
    with_fault(&agents, 1, "destination:transfer:delay=12000")?;
    migrate(cluster, &agents, &workload, 0, 1)?;
    workload.finish(cluster.guest(1))?;
    without_fault(&agents, 1)
}

fn both_die(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    for phase in ["capture", "transfer", "commit", "thaw"] {
        let workload = Workload::start(node1, "anon_memory large=8")?;
        with_fault(&agents, 0, &format!("source:{phase}:end:kill"))?;
        with_fault(&agents, 1, &format!("destination:{phase}:end:kill"))?;
        let output = agents.pmigctl(
            0,
            &format!("migrate --json --timeout 20 {} node2", workload.pid),
        )?;
        // Whoever has not met its fault ends now.
        agents.kill(0)?;
        agents.kill(1)?;
        agents.start(0)?;
        agents.start(1)?;
        recover(cluster, &agents, &workload, &format!("{phase}: {output}"))?;
    }
    Ok(())
}

/// Processes have the memory of others by then, or still their own. At last the agent of the source dies when all of them run
/// elsewhere.
fn exchange(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    // The agent keeps one scratch network namespace, which has no process.
    let namespaces = |guest: &Guest| {
        guest.run_ok(
            "lsns -n -o NS,TYPE,NPROCS -t ipc -t net | awk '$2 != \"net\" || $3 || idle++ { print $1 }'",
        )
    };
    let mut before = Vec::new();
    for guest in cluster.guests() {
        guest.run_ok("mkdir -p /run/watched; touch /run/watched/file /run/watched/once")?;
        guest.run_ok("ln -sf file /run/watched/link")?;
        before.push(namespaces(guest)?);
    }
    let command = format!("unshare --ipc --net {PROGRAMS}/together.sh LOG");
    let workload = Workload::launch(node1, "together", &command)?;
    let command = format!("migrate --json --timeout 60 {} node2", workload.pid);
    for how in ["error=EIO", "signal=KILL"] {
        with_fault(&agents, 1, "destination:rebuild:delay=5000")?;
        let moving = agents.spawn(0, &command)?;
        agents.wait_for_log(1, "a fault was asked for here", Duration::from_secs(60))?;
        // The first requests to the module are for one process each.
        let strace = strike(node2, "sendto", &format!("{how}:when=3"))?;
        let output = moving.wait(Duration::from_secs(60))?;
        ensure!(!output.success(), "{how}: nothing has failed: {output}");
        drop(strace);
        if how == "signal=KILL" {
            agents.wait_for_death(1, Duration::from_secs(20))?;
            agents.start(1)?;
        }
        workload
            .ensure_only_in(cluster, 0)
            .with_context(|| format!("{how}: {output}"))?;
        workload.wait_for_beat(node1)?;
        let left = namespaces(node2)?;
        ensure!(before[1] == left, "{how}: namespaces are left: {left}");
    }
    let output = attempt(&agents, "source:thaw:kill", &command)?;
    workload
        .wait_for_end(node1, 40)
        .with_context(|| format!("{output}"))?;
    workload.ensure_only_in(cluster, 1)?;
    workload.wait_for_beat(node2)?;
    let text = workload.finish(node2)?;
    ensure!(text.matches("OK ").count() == 5, "{text}");
    for (guest, before) in cluster.guests().iter().zip(before) {
        let left = namespaces(guest)?;
        ensure!(before == left, "namespaces are left: {left}");
    }
    Ok(())
}

/// The source is gone when the copy on the destination waits for its decision. It comes back too late.
fn resolved_by_hand(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let workload = Workload::start(node1, "worker_threads")?;
    with_fault(&agents, 0, "source:commit:end:kill")?;
    let output = agents.pmigctl(0, &format!("migrate --json {} node2", workload.pid))?;
    agents
        .wait_for_death(0, Duration::from_secs(20))
        .with_context(|| format!("{output}"))?;
    node2.wait_until(30, &format!("{TOOL} status | grep -q '^in doubt'"))?;
    let status = agents.pmigctl(1, "status")?;
    ensure!(status.code == Some(exit::IN_DOUBT), "{status}");
    let text = status.text();
    let migration = text
        .lines()
        .find_map(|line| line.strip_prefix("in doubt "))
        .and_then(|rest| rest.split(' ').next())
        .context("no migration is named")?;
    let unknown = agents.pmigctl(1, "resolve --run-here 0123456789")?;
    ensure!(!unknown.success(), "{unknown}");
    let resolved = agents.pmigctl(1, &format!("resolve --run-here {migration}"))?;
    ensure!(resolved.success(), "{status}\n{resolved}");
    workload.wait_for_beat(node2)?;
    agents.start(0)?;
    workload.wait_for_end(node1, 30)?;
    workload.ensure_only_in(cluster, 1)?;
    workload.finish(node2)?;
    for index in 0..2 {
        cluster
            .guest(index)
            .wait_until(30, &format!("{TOOL} status >/dev/null"))?;
    }
    Ok(())
}

fn parent(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    for fault in [
        "source:transfer:error",
        "destination:rebuild:error",
        "source:capture:end:disconnect",
    ] {
        let workload = Workload::start(node1, "parent")?;
        let index = usize::from(fault.starts_with("destination"));
        with_fault(&agents, index, fault)?;
        let output = agents.pmigctl(
            0,
            &format!("migrate --json --timeout 20 {} node2", workload.pid),
        )?;
        ensure!(!output.success(), "{fault}: {output}");
        workload.wait_for_beat(node1)?;
        // Moved and aborted again, for good measure.
        let _ = agents.pmigctl(0, &format!("explain {}", workload.pid))?;
        let text = workload.finish(node1)?;
        ensure!(
            text.lines()
                .filter(|line| line.starts_with("PARENT"))
                .count()
                == 1,
            "{fault}: the parent has heard more than the end\n{text}"
        );
        without_fault(&agents, index)?;
    }
    Ok(())
}
