// SPDX-License-Identifier: GPL-2.0
//! Other builds of pmig and of the kernel than the usual ones, which scripts/lib/releases.sh makes.

use crate::cases::strategies::STRATEGIES;
use crate::cases::workload::agents;
use crate::cases::workload::travel_with;
use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::agents::TOOL;
use qemu_tests::case::skip;
use qemu_tests::extent::some_of;
use qemu_tests::Case;
use qemu_tests::Cluster;
use std::process::Command;

const PROGRAMS: [&str; 4] = ["t9_registers", "t2_tree", "f6_unix", "f13_events"];
/// Those whose state rests most on what a build of the kernel has of its own: its vdso, its functions, its private structures.
const OF_THE_KERNEL: [&str; 7] = [
    "m1_vdso_and_auxv",
    "t7_clocks",
    "t5_blocked_call call=nanosleep wait=8000 slack=30000 skew=3000",
    "t6_timers",
    "t18_seccomp",
    "f19_rings",
    "python_pure.py",
];

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "o16_previous: processes go to a host with the previous release, and come back",
            previous,
        )
        .timeout(300),
        Case::new(
            "o16_kernels: processes go to a host with another update of the kernel, and come back",
            kernels,
        )
        .thorough()
        .spoils()
        .timeout(400),
        Case::new(
            "o19_dkms: the module that DKMS has built loads, and moves processes",
            dkms,
        )
        .thorough(),
    ]
}

fn previous(cluster: &Cluster) -> Result<()> {
    let node2 = cluster.guest(1);
    let version = format!("{TOOL} --version");
    node2.run_ok(
        "mount --bind /pmig/previous/pmigctl /pmig/pmigctl && insmod /pmig/previous/pmig.ko",
    )?;
    ensure!(node2.run_ok(&version)? != cluster.guest(0).run_ok(&version)?);
    let mut agents = agents(cluster)?;
    let told = agents.pmigctl(0, "doctor --peer node2")?;
    ensure!(
        told.text().contains("different versions of pmig.ko"),
        "{told}"
    );
    // It relays no ties.
    let node1 = cluster.guest(0);
    node1.start("sh -c 'sleep 7001 | sleep 7002'", "/dev/null")?;
    node1.wait_until(30, "[ $(pgrep -cfx 'sleep 700[12]') = 2 ]")?;
    let writer = node1.run_ok("pgrep -fx 'sleep 7001'")?;
    for verb in ["explain --to node2 PID", "migrate PID node2"] {
        let told = agents.pmigctl(0, &format!("--json {}", verb.replace("PID", &writer)))?;
        let is_refused = told.text().contains("\"pipe-outside\"") && !told.text().contains("tie-");
        ensure!(!told.success() && is_refused, "{told}");
    }
    node1.run_ok("pkill -fx 'sleep 700[12]'")?;
    for program in some_of(&PROGRAMS) {
        travel_with(cluster, &agents, program, &[1, 0])?;
    }
    for strategy in some_of(&STRATEGIES[1..]).into_iter().chain([STRATEGIES[0]]) {
        agents = agents.by(strategy);
        travel_with(cluster, &agents, "m1_anonymous_memory large=4", &[1, 0])?;
    }
    agents.stop(1)?;
    node2.run_ok("umount --lazy /pmig/pmigctl").map(drop)
}

fn kernels(cluster: &Cluster) -> Result<()> {
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let other = node2.spec().rig.products().join("other-kernel");
    if !other.exists() {
        return skip("no other kernel of this series is built");
    }
    let shared = node2.shared_file("/shared/other").context("no /shared")?;
    ensure!(Command::new("cp")
        .arg("-a")
        .args([&other, &shared])
        .status()?
        .success());
    node2.change_kernel(other)?;
    node2.run_ok(
        "mount --bind /shared/other/modules /usr/lib/modules && insmod /shared/other/pmig.ko",
    )?;
    let releases = [node1.run_ok("uname -r")?, node2.run_ok("uname -r")?];
    let differ = format!("{} here, {} there", releases[0].trim(), releases[1].trim());
    println!("          {differ}");
    let mut agents = agents(cluster)?;
    let told = agents.pmigctl(0, "doctor --peer node2")?;
    ensure!(told.text().contains(&differ), "{told}");
    if told.text().contains("different vdso code") {
        return skip("the vdso of the other kernel has other code");
    }
    for program in PROGRAMS.iter().chain(&OF_THE_KERNEL) {
        travel_with(cluster, &agents, program, &[1, 0])?;
    }
    agents = agents.by("hybrid");
    travel_with(cluster, &agents, "m1_anonymous_memory large=4", &[1, 0])
}

fn dkms(cluster: &Cluster) -> Result<()> {
    let node2 = cluster.guest(1);
    if !node2.run("test -d /pmig/dkms")?.success() {
        return skip("DKMS has not built it");
    }
    node2.run_ok("insmod /pmig/dkms/pmig.ko*")?;
    travel_with(cluster, &agents(cluster)?, "t2_tree", &[1, 0])
}
