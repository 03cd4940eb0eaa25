// SPDX-License-Identifier: GPL-2.0
//! Between different CPUs it counts what a process uses.

use crate::cases::workload::agents;
use crate::cases::workload::is_refused;
use crate::cases::workload::migrate;
use crate::cases::workload::travel_with;
use crate::cases::workload::Workload;
use anyhow::Result;
use qemu_tests::case::skip;
use qemu_tests::Case;
use qemu_tests::Cluster;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new("cpu_features_count_by_use: what needs nothing that a CPU lacks goes there and back; the rest is refused by name", by_use)
            .cpu(["max", "max,-pku,-aes"]).timeout(180),
        Case::new("xsave_growth_is_refused: no process goes where its loader would save more registers than it has room for", loader)
            .cpu(["max,-mpx", "max"]).thorough(),
    ]
}

fn by_use(cluster: &Cluster) -> Result<()> {
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    if !node1
        .run("grep -w pku /proc/cpuinfo | grep -qw aes")?
        .success()
    {
        return skip("this machine gives its guests no protection keys or no AES");
    }
    let agents = agents(cluster)?;
    travel_with(cluster, &agents, "perl_hashes.pl", &[1, 0])?;
    for (program, texts) in [
        ("t9_registers", ["cpu-features", "pku in /pmig"]),
        ("m9_keys", ["cpu-features", "protection keys"]),
        (
            "o15_use library=/usr/lib/x86_64-linux-gnu/libcrypto.so.3",
            ["cpu-features", "aes in /usr/lib"],
        ),
        (
            "o15_use generates=1",
            ["cpu-features", "code generated at run time"],
        ),
        ("o15_use handler=1", ["cpu-state", "signal handler"]),
    ] {
        let workload = Workload::start(node1, program)?;
        is_refused(&agents, 0, &format!("{} node2", workload.pid), &texts)?;
        workload.finish(node1)?;
    }
    // The smaller frame is understood where there are more registers.
    for program in ["o15_use generates=1 handler=1", "t9_registers"] {
        let workload = Workload::start(node2, program)?;
        migrate(cluster, &agents, &workload, 1, 0)?;
        workload.finish(node1)?;
    }
    Ok(())
}

fn loader(cluster: &Cluster) -> Result<()> {
    if !cluster
        .guest(1)
        .run("grep -w mpx /proc/cpuinfo | grep -qvw xsavec")?
        .success()
    {
        return skip("this machine has no CPU with MPX and without XSAVEC for its guests");
    }
    let agents = agents(cluster)?;
    let workload = Workload::start(cluster.guest(0), "perl_hashes.pl")?;
    is_refused(
        &agents,
        0,
        &format!("{} node2", workload.pid),
        &["cpu-state", "ld-linux"],
    )?;
    workload.finish(cluster.guest(0)).map(drop)
}
