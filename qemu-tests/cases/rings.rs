// SPDX-License-Identifier: GPL-2.0

//! Input and output that goes on while a program does something else: io_uring and asynchronous I/O.

use anyhow::ensure;
use anyhow::Result;
use qemu_tests::case::skip;
use qemu_tests::Case;
use qemu_tests::Cluster;

use crate::cases::workload::agents;
use crate::cases::workload::migrate;
use crate::cases::workload::travel;
use crate::cases::workload::Unavailable;
use crate::cases::workload::Workload;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "idle_io_uring_moves: io_uring at rest, with what waits in it, there and back",
            rings,
        ).shares_agents(),
        Case::new(
            "io_uring_keeps_registered_resources: io_uring for one thread, with registered buffers, files and eventfd, there and back",
            |cluster| travel(cluster, "uring_resources", &[1, 0]),
        ).thorough(),
        Case::new(
            "io_uring_moves_amid_execs: programs that execute others while requests to io_uring are under way, there and back",
            |cluster| travel(cluster, "uring_exec", &[1, 0, 1, 0, 1, 0]),
        ).thorough(),
        Case::new(
            "io_uring_keeps_provided_buffers: io_uring that chooses buffers, from rings and a list, there and back",
            |cluster| travel(cluster, "uring_buffers", &[1, 0]),
        ).thorough(),
        Case::new(
            "io_uring_keeps_sqpoll: io_uring with threads of the kernel, in memory of the program, and with credentials, there and back",
            |cluster| travel(cluster, "uring_sqpoll", &[1, 0]),
        ).thorough(),
        Case::new(
            "aio_keeps_its_completions: asynchronous I/O of a tree, with results that wait, there and back",
            |cluster| travel(cluster, "aio_contexts", &[1, 0]),
        ).shares_agents(),
        Case::new(
            "aio_survives_another_cpu_count: asynchronous I/O on hosts with other numbers of CPUs",
            other_cpus,
        )
        .most_cpus([2, 16])
        .timeout(180).thorough(),
    ]
}

/// A destination that makes no rings is refused first.
fn rings(cluster: &Cluster) -> Result<()> {
    let switch = |off: u32| {
        let set = format!("sysctl -qw kernel.io_uring_disabled={off}");
        cluster.guest(1).run_ok(&set)
    };
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    let workload = match Workload::start(node1, "uring_idle") {
        Err(error) if error.is::<Unavailable>() => return skip(format!("{error}")),
        other => other?,
    };
    switch(2)?;
    let tried = agents.pmigctl(0, &format!("migrate {} node2", workload.pid));
    switch(0)?;
    let tried = tried?;
    ensure!(
        !tried.success() && format!("{tried}").contains("io-uring-disabled"),
        "{tried}"
    );
    for (from, to) in [(0, 1), (1, 0)] {
        migrate(cluster, &agents, &workload, from, to)?;
        workload.wait_for_beat(cluster.guest(to))?;
    }
    workload.finish(node1)?;
    Ok(())
}

/// Rings are larger where there may be more CPUs.
fn other_cpus(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    for (from, to) in [(0, 1), (1, 0)] {
        let workload = Workload::start(cluster.guest(from), "aio_contexts")?;
        migrate(cluster, &agents, &workload, from, to)?;
        workload.wait_for_beat(cluster.guest(to))?;
        migrate(cluster, &agents, &workload, to, from)?;
        workload.finish(cluster.guest(from))?;
    }
    Ok(())
}
