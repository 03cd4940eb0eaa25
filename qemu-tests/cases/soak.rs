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

use crate::cases::refusals::exit;
use crate::cases::strategies::STRATEGIES;
use crate::cases::workload::agents;
use crate::cases::workload::Workload;

const PROGRAMS: [&str; 3] = [
    "bench_victim size=8 threads=4 pulse=0 pause=300",
    "memory_writes large=2 rest=4 sleep=100 pause=500 forks=0",
    "pipe_buffers pause=300",
];

/// Seconds.
const BETWEEN_CRASHES: u64 = 150;
/// By how much the memory of a kernel may grow in the second half, KiB: its caches for each CPU come and go.
const GROWTH: i64 = 4096;

pub(crate) fn cases() -> Vec<Case> {
    let name = "one_copy_soak: random migrations between three hosts, with random kills, cuts and crashes, lose and double nothing";
    vec![Case::new(name, soak)
        .guests(3)
        .thorough()
        .spoils()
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

/// A host loses its power while the processes of the others are on their way to it. Those that it has owned are started anew; says how
/// many that were.
fn crash(
    cluster: &Cluster,
    agents: &Agents<'_>,
    random: &mut Rng,
    all: &mut [(Workload, usize)],
) -> Result<u32> {
    let index = random.usize(1..3);
    let victim = cluster.guest(index);
    victim.pass_log()?;
    let mut moving = Vec::new();
    for (workload, place) in all.iter() {
        let pid = workload
            .processes(cluster.guest(*place))?
            .pop()
            .context("it is gone")?;
        let command = format!("migrate {pid} {}", victim.name());
        moving.push(
            (*place != index)
                .then(|| agents.spawn(*place, &command))
                .transpose()?,
        );
    }
    thread::sleep(Duration::from_millis(random.u64(..2500)));
    victim.kill_qemu();
    victim.power_on_again()?;
    agents.load(index)?;
    agents.start(index)?;
    let mut lost = 0;
    for (((workload, place), running), program) in all.iter_mut().zip(moving).zip(PROGRAMS) {
        let told = running
            .map(|one| one.wait(Duration::from_secs(60)))
            .transpose()?;
        let home = cluster.guest(*place);
        home.wait_until(60, &format!("{TOOL} status >/dev/null"))?;
        let was_given = told.is_none_or(|told| matches!(told.code, Some(0 | exit::IN_DOUBT)));
        if was_given && workload.wait_for_end(home, 2).is_ok() {
            lost += 1;
            *workload = Workload::start(home, program)?;
        }
        ensure!(workload.wait_for_one_copy(cluster)? == *place);
    }
    Ok(lost)
}

/// What the kernel of the first host, which never crashes, has taken for itself and cannot give back, KiB.
fn kernel_memory(cluster: &Cluster) -> Result<i64> {
    let script = "echo 2 >/proc/sys/vm/drop_caches; awk '/SUnreclaim|VmallocUsed/ { all += $2 } END { print all }' /proc/meminfo";
    Ok(cluster.guest(0).run_ok(script)?.trim().parse()?)
}

fn soak(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let mut random = Rng::new();
    let mut all = Vec::new();
    for (place, program) in PROGRAMS.iter().enumerate() {
        all.push((Workload::start(cluster.guest(place), program)?, place));
    }
    let (begin, mut tried, mut moved) = (Instant::now(), 0, 0);
    let (mut crashes, mut lost, mut memory) = (0, 0, Vec::new());
    while begin.elapsed().as_secs() < seconds() {
        if begin.elapsed().as_secs() / BETWEEN_CRASHES > crashes {
            memory.push(kernel_memory(cluster)?);
            lost += crash(cluster, &agents, &mut random, &mut all)?;
            crashes += 1;
        }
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
    println!("          {moved} of {tried} migrations came through; {lost} processes died with their hosts in {crashes} crashes");
    println!("          memory of the kernel, KiB: {memory:?}");
    let growth = memory
        .last()
        .zip(memory.get(memory.len() / 2))
        .map_or(0, |(last, middle)| last - middle);
    ensure!(growth < GROWTH, "the kernel leaks memory");
    ensure!(moved > 0 && moved < tried, "that has proven nothing");
    for (workload, place) in all {
        workload.finish(cluster.guest(place))?;
    }
    for guest in cluster.guests() {
        guest.wait_until(30, &format!("{TOOL} status >/dev/null"))?;
    }
    Ok(())
}
