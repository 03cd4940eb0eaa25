// SPDX-License-Identifier: GPL-2.0

//! Checkpoints and restores while the hosts stay up.

use anyhow::Context;
use anyhow::Result;
use qemu_tests::Case;
use qemu_tests::Cluster;

use crate::cases::features::MOVES;
use crate::cases::home::play;
use crate::cases::workload::agents;
use crate::cases::workload::Workload;

/// Programs that write their memory on another CPU, in all the ways that dirty tracking must see.
const WRITERS: [&str; 2] = ["memory_writes large=8", "shmem_writes large=8"];
const TREES: [&str; 6] = [
    "process_tree",
    "forked_memory",
    "sysv_segments",
    "deleted_files at=/root",
    "unix_sockets",
    "pty_pairs",
];

pub(crate) fn cases() -> Vec<Case> {
    let case = |name: &str, scenario: &'static str| {
        Case::new(name, move |cluster| {
            play(cluster, &format!("checkpoints.py {scenario}"))
        })
        .shares_agents()
        .timeout(300)
    };
    let mut all = vec![
        case("checkpoint_restores_once: a job is restored once, here or elsewhere, and its log is put back or refused", "once"),
        case("self_test: the programs of doctor --self-test pass for root and a user, and fail without an agent", "self_test"),
        case("checkpoint_through_pipes: an encrypted checkpoint goes through pipes, and clones get their callers' streams", "streams"),
        case("checkpoint_restores_into_a_terminal: a restored job has the caller's terminal and job control, or can be attached", "terminal"),
        case("checkpoint_survives_a_new_hostname: a restored job keeps its deputy when the hostname changes", "renamed"),
        case("checkpoint_then_migrate: a restored job outlives its file, and migrates amid periodic checkpoints", "onward"),
        case("checkpoint_by_a_user: a user saves and restores his own with his own rights", "users"),
        case("checkpoint_keeps_directories: saved directories are made on another host, and put back on request", "copies"),
        case("checkpoint_survives_faults: a fault around either commit leaves the job or its checkpoint", "faults"),
        case("checkpoint_fails_after_the_rename: a --stop that fails after the rename leaves the job and no checkpoint", "unsynced"),
        case("checkpoint_by_a_drain: what no destination takes is saved, by its CPU time and within the deadline", "drain"),
        case("periodic_survives_faults: increments go on after a crash of the agent, a full disk and a restore", "periodic"),
        case("periodic_gives_way: a periodic checkpoint gives way to the migration of a session", "gives_way"),
        case("damaged_checkpoints_are_refused: truncated and bit-flipped checkpoints are refused before a process is made", "damaged 10"),
        case("damaged_pages_kill_the_restored_job: it never sees those that change after the verification, and its user is told", "damaged_late"),
        case("waits_end_after_a_reboot: also those whose deadline precedes the boot", "reboot").spoils(),
        case("damaged_checkpoints_sweep: so are 1,000 of them", "damaged 1000").thorough().timeout(1200),
        Case::new("increment_misses_no_write: a live increment misses no write", writers).shares_agents().timeout(300),
    ];
    let kind = |command: &'static str| {
        Case::new(
            format!("checkpoint_keeps_state: {command} goes on from a checkpoint"),
            move |cluster| stop_and_restore(cluster, command),
        )
        .shares_agents()
        .thorough()
    };
    all.extend(
        MOVES
            .iter()
            .map(|(_, command)| *command)
            .chain(TREES)
            .map(kind),
    );
    all
}

fn stop_and_restore(cluster: &Cluster, command: &str) -> Result<()> {
    let (_agents, node1, node2) = (agents(cluster)?, cluster.guest(0), cluster.guest(1));
    let workload = Workload::start(node1, command)?;
    node1.run_ok(&format!(
        "/pmig/pmigctl checkpoint --stop {} /shared/state.pmig",
        workload.pid
    ))?;
    node2.run_ok("/pmig/pmigctl restore --detach /shared/state.pmig")?;
    workload.ensure_only_in(cluster, 1)?;
    workload.wait_for_beat(node2)?;
    workload.finish(node2).map(drop)
}

fn writers(cluster: &Cluster) -> Result<()> {
    let (_agents, node1, node2) = (agents(cluster)?, cluster.guest(0), cluster.guest(1));
    for command in WRITERS {
        // Its heartbeat would tell it that it has gone back in time.
        let workload = Workload::start(node1, &format!("{command} beat=0"))?;
        let Workload { pid, log, .. } = &workload;
        let save = format!("/pmig/pmigctl checkpoint {pid} {log}.series/");
        node1.run_ok_within(
            200,
            &format!("{save} && {save} && ls {log}.series/000002.inc.pmig"),
        )?;
        workload.finish(node1).context("the original")?;
        node2.run_ok(&format!(
            "rm {log}.finish && /pmig/pmigctl restore --detach --overwrite {log}.series && ! grep ^OK {log}"
        ))?;
        workload.finish(node2).context("the restored copy")?;
    }
    Ok(())
}
