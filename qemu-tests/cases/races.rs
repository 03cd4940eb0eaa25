// SPDX-License-Identifier: GPL-2.0
//! Reads of processes that change their state on another CPU.

use crate::cases::faults::with_fault;
use crate::cases::workload::agents;
use crate::cases::workload::Workload;
use crate::cases::workload::PROGRAMS;
use anyhow::bail;
use anyhow::ensure;
use anyhow::Result;
use qemu_tests::agents::Agents;
use qemu_tests::agents::TOOL;
use qemu_tests::extent;
use qemu_tests::Case;
use qemu_tests::Cluster;
use qemu_tests::Guest;

/// The exit status of `pmigctl` for a refusal by name, which a state that lasts only a moment may cause.
const NOT_MOVABLE: i32 = 4;
/// That for a migration which has failed, and left the processes where they were.
const STILL_HERE: i32 = 10;
/// Calls of `explain` in a thorough run, and how many come between two migrations.
const EXPLAINS: usize = 10_000;
const EXPLAINS_PER_ROUND: usize = 200;
/// The rounds of those for programs that are refused. Each refusal is first tried again for seconds.
const REFUSED_ROUNDS: u32 = 2;
/// How often a migration may be refused before it comes to its pre-copy.
const ATTEMPTS: usize = 5;

pub(crate) fn cases() -> Vec<Case> {
    let timeout = if extent::is_thorough() { 4 * 3600 } else { 240 };
    vec![
        Case::new(
            "races: programs that never pause are unharmed by explain, dry runs and aborted pre-copies",
            races,
        )
        .timeout(timeout),
        Case::new(
            "short_lived_children_tie_nothing: a pipe that they inherit is no tie to the home node",
            short_lived_children,
        )
        .timeout(240).shares_agents(),
    ]
}

fn short_lived_children(cluster: &Cluster) -> Result<()> {
    let (agents, node1) = (agents(cluster)?, cluster.guest(0));
    let pid = node1.start("bash -c 'cd /; while :; do (:); done | cat'", "/dev/null")?;
    node1.wait_until(20, &format!("pgrep -P {pid} cat"))?;
    let survey = |pid: &str| agents.pmigctl(0, &format!("migrate --dry-run --json {pid} node2"));
    let all: Result<Vec<_>> = (0..12).map(|_| survey(&pid.to_string())).collect();
    // Without `cat` the tie is real.
    let alone = survey(&format!("$(pgrep -P {pid} bash)"));
    node1.run_ok(&format!("pkill -P {pid}"))?;
    let alone = alone?;
    ensure!(
        alone.success() && alone.text().contains("tie-pipe"),
        "{alone}"
    );
    for told in all? {
        ensure!(told.success() && !told.text().contains("\"tie-"), "{told}");
    }
    Ok(())
}

/// The children of the workload, one for each kind of change.
fn children(guest: &Guest, workload: &Workload) -> Result<Vec<String>> {
    let text = workload.text(guest)?;
    let pids = text.lines().filter_map(|line| line.strip_prefix("CHILD "));
    Ok(pids.map(str::to_owned).collect())
}

/// Runs `pmigctl` on the first CPU for each `$pid`, and returns how many can move. Each call must come to a verdict.
fn judge(guest: &Guest, arguments: &str, pids: &[String]) -> Result<usize> {
    let script = format!(
        "taskset -p 1 $$ >/dev/null
        for pid in {}; do
            {TOOL} {arguments} >/tmp/verdict 2>&1
            case $? in 0) echo $pid ;; {NOT_MOVABLE}) ;; *) cat /tmp/verdict; exit 1 ;; esac
        done",
        pids.join(" ")
    );
    let movable = guest.run_ok_within(60 + 5 * pids.len() as u64, &script)?;
    Ok(movable.lines().count())
}

/// Lets the module alone describe the processes for a while.
fn survey(guest: &Guest, pids: &[String]) -> Result<()> {
    let milliseconds = if extent::is_thorough() { 30_000 } else { 1500 };
    let pids = pids.join(",");
    guest.run_ok_within(
        120,
        &format!(
            "log=$(mktemp -d)/log
            taskset 1 {PROGRAMS}/surveys $log foreground=1 beat=0 duration={milliseconds} pids={pids}
            told=$(cat $log); rm -r ${{log%/log}}; echo \"$told\"; [[ $told = *'OK surveys'* ]]"
        ),
    )?;
    Ok(())
}

fn abort_precopy(agents: &Agents<'_>, pid: u32) -> Result<()> {
    with_fault(agents, 0, "source:precopy:end:error")?;
    for _ in 0..ATTEMPTS {
        let told = agents.pmigctl(0, &format!("migrate --strategy pre-copy {pid} node2"))?;
        if told.code != Some(NOT_MOVABLE) {
            let is_fault = told.errors().contains("a fault was asked for");
            ensure!(told.code == Some(STILL_HERE) && is_fault, "{told}");
            return Ok(());
        }
    }
    bail!("no pre-copy has begun:\n{}", agents.log(0)?)
}

fn races(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let guest = cluster.guest(0);
    let all = (EXPLAINS / EXPLAINS_PER_ROUND) as u32;
    for (is_movable, rounds) in [(true, all - REFUSED_ROUNDS), (false, REFUSED_ROUNDS)] {
        let (rounds, explains) = match extent::is_thorough() {
            true => (extent::rounds(rounds), EXPLAINS_PER_ROUND),
            false => (1, 4),
        };
        let workload = Workload::start(guest, &format!("races movable={}", u8::from(is_movable)))?;
        let pids = children(guest, &workload)?;
        ensure!(pids.len() >= 3, "{}", workload.text(guest)?);
        survey(guest, &pids)?;
        for round in 0..rounds {
            let calls: Vec<String> = pids.iter().cycle().take(explains).cloned().collect();
            // With ties each call also tries `pmig-relay`, which an emulator takes as long to translate as all the rest.
            let home = if round % 8 == 0 { "auto" } else { "never" };
            let movable = judge(guest, &format!("explain --home={home} $pid"), &calls)?;
            ensure!(!is_movable || movable != 0, "all are refused");
            let root = [workload.pid.to_string()];
            judge(guest, "migrate --dry-run $pid node2", &root)?;
            if is_movable {
                abort_precopy(&agents, workload.pid)?;
            }
            workload.ensure_unharmed(guest)?;
        }
        workload.finish(guest)?;
    }
    for index in 0..2 {
        let log = agents.log(index)?;
        let is_up = agents.pmigctl(index, "status")?.success();
        ensure!(is_up && !log.contains("panicked"), "{log}");
    }
    Ok(())
}
