// SPDX-License-Identifier: GPL-2.0

//! POSIX message queues move with the processes that have them open: nothing is left where they were, nothing comes twice.

use anyhow::ensure;
use anyhow::Result;
use qemu_tests::Case;
use qemu_tests::Cluster;

use crate::cases::faults::with_fault;
use crate::cases::faults::without_fault;
use crate::cases::objects::Objects;
use crate::cases::refusals::by_name;
use crate::cases::refusals::refuses;
use crate::cases::workload::agents;
use crate::cases::workload::migrate;
use crate::cases::workload::Workload;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "mqueues_keep_their_messages: POSIX message queues with their messages, calls that wait, who is told, there and back",
            |cluster| QUEUES.there_and_back(cluster, "posix_mqueues"),
        )
        .timeout(120).shares_agents(),
        Case::new(
            "abort_leaves_no_mqueues: nothing is left of message queues when a migration is called off",
            called_off,
        )
        .timeout(180).thorough(),
        Case::new(
            "mqueues_survive_agent_crashes: nothing is left of message queues, and they come once, when agents die",
            |cluster| QUEUES.agents_die(cluster, "posix_mqueues"),
        )
        .timeout(240).thorough(),
        Case::new(
            "immovable_mqueues_are_refused: message queues that cannot be moved, and names that are taken, are refused by name",
            refused,
        )
        .timeout(180).thorough(),
    ]
}

const QUEUES: Objects = Objects("ls -b /dev/mqueue");

fn called_off(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let workload = Workload::start(node1, "posix_mqueues")?;
    let before = QUEUES.of(node1)?;
    ensure!(!before.is_empty(), "there are no queues");
    with_fault(&agents, 1, "destination:rebuild:end:error")?;
    let output = agents.pmigctl(0, &format!("migrate --json {} node2", workload.pid))?;
    ensure!(!output.success(), "it was moved\n{output}");
    workload.wait_for_beat(node1)?;
    QUEUES.wait_for_none(node2)?;
    without_fault(&agents, 1)?;
    let after = QUEUES.of(node1)?;
    ensure!(
        before == after,
        "the queues were\n{before}\nand are\n{after}"
    );
    migrate(cluster, &agents, &workload, 0, 1)?;
    workload.finish(node2)?;
    QUEUES.wait_for_none(node1)
}

fn refused(cluster: &Cluster) -> Result<()> {
    by_name(cluster, Some("mqueue"))?;
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let workload = Workload::start(node1, "posix_mqueues")?;
    let queue = format!("/dev/mqueue/pmig-f18-{}", workload.pid);
    let outside = node1.run_ok(&format!(
        "sleep 1000 <{queue} >/dev/null 2>&1 &
        until [ /proc/$!/fd/0 -ef {queue} ]; do sleep 0.05; done
        echo -n $!; disown"
    ))?;
    refuses(&agents, workload.pid, "mqueue-outside")?;
    node1.run_ok(&format!("kill -9 {outside}"))?;
    node2.run_ok(&format!("touch {queue}"))?;
    refuses(&agents, workload.pid, "mqueue-taken")?;
    let left = QUEUES.of(node2)?;
    ensure!(left.lines().count() == 1, "node2 has the queues\n{left}");
    node2.run_ok(&format!("rm {queue}"))?;
    workload.wait_for_beat(node1)?;
    migrate(cluster, &agents, &workload, 0, 1)?;
    workload.finish(node2)?;
    Ok(())
}
