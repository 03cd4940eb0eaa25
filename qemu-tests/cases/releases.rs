// SPDX-License-Identifier: GPL-2.0
//! Other builds of pmig than the usual one, which scripts/lib/releases.sh makes for thorough runs.

use crate::cases::strategies::STRATEGIES;
use crate::cases::workload::agents;
use crate::cases::workload::travel_with;
use anyhow::ensure;
use anyhow::Result;
use qemu_tests::agents::TOOL;
use qemu_tests::agents::TRUST;
use qemu_tests::case::skip;
use qemu_tests::Case;
use qemu_tests::Cluster;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "o16_previous: processes go to a host with the previous release, and come back",
            previous,
        )
        .thorough()
        .spoils()
        .timeout(300),
        Case::new(
            "o19_dkms: the module that DKMS has built loads, and moves processes",
            dkms,
        )
        .thorough(),
    ]
}

fn previous(cluster: &Cluster) -> Result<()> {
    let node2 = cluster.guest(1);
    if !node2.run("test -d /pmig/previous")?.success() {
        return skip("the previous release is not built");
    }
    let version = format!("{TOOL} --version");
    node2.run_ok(
        "mount --bind /pmig/previous/pmigctl /pmig/pmigctl && insmod /pmig/previous/pmig.ko",
    )?;
    ensure!(node2.run_ok(&version)? != cluster.guest(0).run_ok(&version)?);
    let mut agents = cluster.with_trusting_agents()?;
    let told = agents.pmigctl(0, &format!("--trust-dir {TRUST} doctor --peer node2"))?;
    ensure!(
        told.text().contains("different versions of pmig.ko"),
        "{told}"
    );
    for program in ["t9_registers", "t2_tree", "f6_unix", "f13_events"] {
        travel_with(cluster, &agents, program, &[1, 0])?;
    }
    for strategy in STRATEGIES {
        agents = agents.by(strategy);
        travel_with(cluster, &agents, "m1_anonymous_memory large=4", &[1, 0])?;
    }
    Ok(())
}

fn dkms(cluster: &Cluster) -> Result<()> {
    let node2 = cluster.guest(1);
    if !node2.run("test -d /pmig/dkms")?.success() {
        return skip("DKMS has not built it");
    }
    node2.run_ok("insmod /pmig/dkms/pmig.ko*")?;
    travel_with(cluster, &agents(cluster)?, "t2_tree", &[1, 0])
}
