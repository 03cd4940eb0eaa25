// SPDX-License-Identifier: GPL-2.0

//! Programs go from host to host while agents die and links break, at moments that nobody has chosen.

use std::thread;
use std::time::Duration;
use std::time::Instant;

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use fastrand::Rng;
use qemu_tests::agents::Agents;
use qemu_tests::agents::TOOL;
use qemu_tests::extent::rounds;
use qemu_tests::Case;
use qemu_tests::Cluster;

use crate::cases::strategies::STRATEGIES;
use crate::cases::workload::agents;
use crate::cases::workload::Workload;

const PROGRAMS: [&str; 3] = [
    "bench_victim size=8 threads=4 pulse=0 pause=300",
    "x2_writes large=2 rest=4 sleep=100 pause=500 forks=0",
    "f4_pipes pause=300",
];

pub(crate) fn cases() -> Vec<Case> {
    let name = "o11_soak: random migrations between three hosts, with random kills and cuts, lose and double nothing";
    vec![Case::new(name, soak)
        .guests(3)
        .thorough()
        .timeout(300 + seconds())]
}

fn seconds() -> u64 {
    rounds(3600).into()
}

/// Does some harm to one of the hosts, and mends it.
fn disturb(cluster: &Cluster, agents: &Agents<'_>, random: &mut Rng) -> Result<()> {
    thread::sleep(Duration::from_millis(random.u64(..1500)));
    let index = random.usize(..3);
    match random.u8(..5) {
        0 | 1 => agents.kill(index).and_then(|()| agents.start(index)),
        2 => agents.stop(index).and_then(|_| agents.start(index)),
        3 => cluster
            .guest(index)
            .run("ss --kill --tcp state established")
            .map(drop),
        _ => {
            cluster.cut_link(index)?;
            thread::sleep(Duration::from_millis(random.u64(..15_000)));
            cluster.restore_link(index)
        }
    }
}

fn soak(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let mut random = Rng::new();
    let mut all = Vec::new();
    for (place, program) in PROGRAMS.iter().enumerate() {
        all.push((Workload::start(cluster.guest(place), program)?, place));
    }
    let (begin, mut tried, mut moved) = (Instant::now(), 0, 0);
    while begin.elapsed().as_secs() < seconds() {
        let mut moving = Vec::new();
        for (workload, place) in &all {
            let to = cluster.guest((place + random.usize(1..3)) % 3).name();
            let strategy = STRATEGIES[random.usize(..STRATEGIES.len())];
            // Where its PID was still taken by a copy in doubt, the host knows it by another.
            let pid = workload
                .processes(cluster.guest(*place))?
                .pop()
                .context("it is gone")?;
            let command = format!("migrate --strategy {strategy} {pid} {to}");
            moving.push((agents.spawn(*place, &command)?, command));
        }
        for _ in 0..random.u8(1..3) {
            disturb(cluster, &agents, &mut random)?;
        }
        for ((workload, place), (running, command)) in all.iter_mut().zip(moving) {
            let told = running
                .wait(Duration::from_secs(60))
                .context(command.clone())?;
            let now = workload
                .wait_for_one_copy(cluster)
                .with_context(|| format!("{command}: {told}"))?;
            ensure!(
                now != *place || !told.success(),
                "{command} has moved nothing: {told}"
            );
            (tried, moved, *place) = (tried + 1, moved + u32::from(now != *place), now);
        }
    }
    println!("          {moved} of {tried} migrations came through");
    ensure!(moved > 0 && moved < tried, "that has proven nothing");
    for (workload, place) in all {
        workload.finish(cluster.guest(place))?;
    }
    for guest in cluster.guests() {
        guest.wait_until(30, &format!("{TOOL} status >/dev/null"))?;
    }
    Ok(())
}
