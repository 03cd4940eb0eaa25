// SPDX-License-Identifier: GPL-2.0

//! The module fails at each of its fault points, one after the other (`kmod/src/kx/fault.rs`).

use std::collections::BTreeSet;

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::agents::Agents;
use qemu_tests::agents::TOOL;
use qemu_tests::extent::rounds;
use qemu_tests::Case;
use qemu_tests::Cluster;

use crate::cases::faults::try_again;
use crate::cases::faults::SIDES;
use crate::cases::faults::VICTIM;
use crate::cases::sockets::give_address;
use crate::cases::sockets::serve_with;
use crate::cases::sockets::take_address;
use crate::cases::sockets::SERVICE;
use crate::cases::workload::agents;
use crate::cases::workload::Workload;

const PARAMETER: &str = "/sys/module/pmig/parameters/fail_nth";

/// A usual run tries one of so many points.
const STRIDE: u32 = 10;

pub(crate) fn cases() -> Vec<Case> {
    let mut cases = Vec::new();
    for (side, name) in SIDES.into_iter().enumerate() {
        let name = |what| {
            format!("one_copy_after_a_module_fault: the module of the {name} fails at each point, {what}")
        };
        let by = |strategy| {
            let run = move |cluster: &Cluster| alone(cluster, side, strategy);
            Case::new(name(format!("by {strategy}")), run)
                .thorough()
                .timeout(1200)
        };
        let serves = move |cluster: &Cluster| with_clients(cluster, side);
        cases.extend([
            by("hybrid"),
            by("post-copy"),
            by("stop-and-copy"),
            Case::new(name("with clients".into()), serves)
                .thorough()
                .timeout(2400),
        ]);
    }
    cases
}

fn alone(cluster: &Cluster, side: usize, strategy: &str) -> Result<()> {
    let agents = agents(cluster)?;
    let workload = Workload::start(cluster.guest(0), VICTIM)?;
    let end = each_point(cluster, &agents, &workload, side, strategy)?;
    workload.finish(cluster.guest(end)).map(drop)
}

fn with_clients(cluster: &Cluster, side: usize) -> Result<()> {
    give_address(cluster)?;
    serve_with(cluster, SERVICE, "", &|agents, workload| {
        let end = each_point(cluster, agents, workload, side, "auto")?;
        if end != 0 {
            try_again(cluster, agents, workload, end, "at last")?;
        }
        Ok(0)
    })?;
    take_address(cluster, 0)
}

/// Moves a program to and fro, with a later fault on one `side` each time, until a migration is over before that is reached. Gives
/// where the program is then.
fn each_point(
    cluster: &Cluster,
    agents: &Agents<'_>,
    workload: &Workload,
    side: usize,
    strategy: &str,
) -> Result<usize> {
    let (mut here, mut count) = (0, 0);
    for number in (1..).step_by((STRIDE / rounds(STRIDE)).max(1) as usize) {
        let faulty = cluster.guest(here ^ side);
        faulty.run_ok(&format!("echo {number} >{PARAMETER}"))?;
        let there = cluster.guest(1 - here).name();
        let command = format!("migrate --strategy {strategy} {} {there}", workload.pid);
        let told = agents.pmigctl(here, &command)?;
        let during = format!("point {number}: {told}");
        let left = faulty.run_ok(&format!("cat {PARAMETER}; echo 0 >{PARAMETER}"))?;
        faulty
            .wait_until(
                30,
                &format!("[[ $({TOOL} status) = *'no active migrations' ]]"),
            )
            .context(during.clone())?;
        let is_reached = left.trim() == "0";
        let now = workload
            .wait_for_one_copy(cluster)
            .context(during.clone())?;
        ensure!(
            told.success() == (now != here),
            "it is in guest {now} after {during}"
        );
        if now == here {
            ensure!(is_reached, "without a fault, {during}");
            try_again(cluster, agents, workload, here, &during)?;
        }
        here = 1 - here;
        if !is_reached {
            break;
        }
        count += 1;
    }
    let mut kinds = BTreeSet::new();
    for guest in cluster.guests() {
        let log = guest.dmesg_since_mark()?;
        let named = log
            .lines()
            .filter_map(|line| line.split_once("a fault was asked for: "));
        kinds.extend(named.map(|(_, what)| what.to_owned()));
    }
    ensure!(kinds.len() > 1, "only {kinds:?} has failed");
    println!("          {count} points of {} kinds", kinds.len());
    Ok(here)
}
