// SPDX-License-Identifier: GPL-2.0

//! System V objects move with the processes that use them: nothing is left where they were, nothing comes twice.

use anyhow::ensure;
use anyhow::Result;
use qemu_tests::Case;
use qemu_tests::Cluster;

use crate::cases::faults::with_fault;
use crate::cases::faults::without_fault;
use crate::cases::objects::Objects;
use crate::cases::refusals::refuses;
use crate::cases::workload::agents;
use crate::cases::workload::migrate;
use crate::cases::workload::move_and_check;
use crate::cases::workload::Workload;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "sysv_segments_move: System V shared memory of two processes, with all that is told of it, there and back",
            |cluster| OBJECTS.there_and_back(cluster, "sysv_segments"),
        )
        .timeout(120).shares_agents(),
Case::new("equal_inode_numbers_mix_no_memory: a segment and other shared memory with the same inode number both keep their contents", |cluster| move_and_check(cluster, "shm_same_inode.py")).thorough(),
        Case::new(
            "sysv_semaphores_move: System V semaphores, what is undone at an end, calls that wait, there and back",
            |cluster| OBJECTS.there_and_back(cluster, "sysv_semaphores"),
        )
        .timeout(120).shares_agents(),
        Case::new(
            "sysv_queues_keep_their_messages: System V message queues with their messages, calls that wait, there and back",
            |cluster| OBJECTS.there_and_back(cluster, "sysv_messages"),
        )
        .timeout(120).shares_agents(),
        Case::new(
            "abort_leaves_no_sysv_objects: nothing is left of System V objects when a migration is called off",
            called_off,
        )
        .timeout(180).thorough(),
        Case::new(
            "sysv_objects_survive_agent_crashes: nothing is left of System V objects, and they come once, when agents die",
            |cluster| {
                OBJECTS.agents_die(cluster, "sysv_segments")?;
                OBJECTS.agents_die(cluster, "sysv_semaphores")
            },
        )
        .timeout(240).thorough(),
        Case::new(
            "sysv_conflicts_are_refused: an identifier that is taken, a limit and an object of nobody are named",
            taken,
        )
        .timeout(120).thorough(),
    ]
}

const OBJECTS: Objects =
    Objects("for kind in shm sem msg; do tail -n +2 /proc/sysvipc/$kind; done");

fn called_off(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    for command in ["sysv_segments", "sysv_semaphores", "sysv_messages"] {
        let workload = Workload::start(node1, command)?;
        let before = OBJECTS.of(node1)?;
        with_fault(&agents, 1, "destination:rebuild:end:error")?;
        let output = agents.pmigctl(0, &format!("migrate --json {} node2", workload.pid))?;
        ensure!(!output.success(), "{command} was moved\n{output}");
        workload.wait_for_beat(node1)?;
        OBJECTS.wait_for_none(node2)?;
        without_fault(&agents, 1)?;
        // Resident pages are counted as well, and those may come and go.
        let ids = |text: &str| -> Vec<String> {
            let words = text.lines().map(str::split_ascii_whitespace);
            words
                .map(|words| words.take(4).collect::<Vec<_>>().join(" "))
                .collect()
        };
        let after = OBJECTS.of(node1)?;
        ensure!(
            ids(&before) == ids(&after),
            "{command}: the objects were\n{before}\nand are\n{after}"
        );
        migrate(cluster, &agents, &workload, 0, 1)?;
        workload.finish(node2)?;
        workload.wait_for_end(node2, 20)?;
    }
    Ok(())
}

fn taken(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let workload = Workload::start(node1, "sysv_segments")?;
    let nobodys = node1.run_ok("ipcmk -Q -p 0600 | grep -o '[0-9]*'")?;
    let output = agents.pmigctl(0, &format!("explain --json {}", workload.pid))?;
    ensure!(
        !output.success() && output.text().contains("\"sysv-unused-stays\""),
        "explain does not refuse sysv-unused-stays\n{output}"
    );
    node1.run_ok(&format!("ipcrm -q {nobodys}"))?;
    let id = node1.run_ok("awk 'NR == 2 { print $2 }' /proc/sysvipc/shm")?;
    node2.run_ok(&format!(
        "echo {id} >/proc/sys/kernel/shm_next_id; ipcmk -M 4096 | grep -w {id}"
    ))?;
    refuses(&agents, workload.pid, "sysv-taken")?;
    node2.run_ok(&format!("ipcrm -m {id}"))?;
    let most = node2.run_ok("cat /proc/sys/kernel/shmmax")?;
    node2.run_ok("echo 4096 >/proc/sys/kernel/shmmax")?;
    let refused = refuses(&agents, workload.pid, "sysv-limit");
    node2.run_ok(&format!("echo {most} >/proc/sys/kernel/shmmax"))?;
    refused?;
    workload.wait_for_beat(node1)?;
    migrate(cluster, &agents, &workload, 0, 1)?;
    workload.finish(node2)?;
    Ok(())
}
