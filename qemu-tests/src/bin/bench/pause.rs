// SPDX-License-Identifier: GPL-2.0

//! The pause that a program feels, and the total time of its migration.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use anyhow::Result;
use qemu_tests::cluster::Builder;
use qemu_tests::cluster::Shape;
use qemu_tests::counted::FROM_A_SHELL;
use qemu_tests::rig::Rig;
use qemu_tests::Cluster;

use crate::comparison::Comparison;
use crate::counted::AHEAD;
use crate::counted::LATE;
use crate::hosts;
use crate::hosts::Hosts;
use crate::phases;
use crate::rival::Criu;
use crate::stalls::AUTO;
use crate::statistics::in_turns;
use crate::victim::Victim;

const MIB: f64 = 1048576.0;
const SWEEP: &str = "size=128 sweep=1";
const TREE: &str = "size=8 each=8 processes=32";
/// Their names, options and MiB.
pub(crate) const JOBS: [(&str, &str, u32); 2] = [
    ("a job that sweeps 128 MiB", SWEEP, 128),
    ("32 processes with 256 MiB", TREE, 256),
];

fn times(metric: &str, pairs: &[(f64, f64)]) -> Comparison {
    Comparison::of((metric, "ms", 1e3), pairs)
}

/// Measures what needs no guest: in the one that counts instructions, or on real hosts.
pub(crate) fn main_comparison(hosts: &dyn Hosts, runs: u32) -> Result<Vec<Comparison>> {
    let mut rows = Vec::from(sweeping(hosts, runs)?);
    rows.extend([
        total(hosts, AUTO, runs)?,
        total(hosts, LATE, runs)?,
        tree(hosts, AHEAD, runs)?,
    ]);
    Ok(rows)
}

/// Boots two guests with one CPU each, so that no vCPU waits for a core.
pub(crate) fn boot(rig: &Rig, logs: &str) -> Result<Cluster> {
    let shape = Shape {
        cpus: 1,
        most_cpus: vec![1],
        memory_mib: 2048,
        ..Shape::default()
    };
    Builder::new(shape).logs(rig.fresh_logs(logs)?).boot()
}

/// Compares the pauses and total times of the detached jobs whose names contain `only`. `setup` ends the names of the rows.
fn beside_peers(cluster: &Cluster, only: &str, setup: &str, runs: u32) -> Result<Vec<Comparison>> {
    let by_pmig = |victim: &str| cluster.by_pmig(victim, AUTO);
    by_pmig("size=8").and(cluster.by_criu("size=1", AHEAD))?;
    let mut rows = Vec::new();
    for (name, victim, mib) in JOBS.into_iter().filter(|(name, ..)| name.contains(only)) {
        let peers = || Ok((cluster.by_criu(victim, AHEAD)?, cluster.by_tcp(mib)?));
        let all = in_turns(runs, || by_pmig(victim), peers)?;
        let phases = phases::medians(&Vec::from_iter(all.iter().map(|(own, _)| &own.report)))?;
        let all = all
            .iter()
            .map(|(own, (criu, tcp))| ((own.pause, *criu), (own.total, *tcp)));
        let (pauses, totals): (Vec<_>, Vec<_>) = all.unzip();
        rows.push(Comparison {
            phases,
            ..times(&format!("pause of {name}{setup} ÷ CRIU's"), &pauses)
        });
        rows.push(times(
            &format!("total time of {name}{setup} ÷ raw TCP"),
            &totals,
        ));
    }
    Ok(rows)
}

/// Measures the tree on hosts with two CPUs, whose state directories are on disks that take 10 ms for a request.
fn with_slow_disks(rig: &Rig, criu: &Path, runs: u32) -> Result<Vec<Comparison>> {
    const DISK: &str = "modprobe null_blk gb=1 memory_backed=1 cache_size=64 irqmode=2 completion_nsec=10000000
        mkfs.ext4 -q -E nodiscard,lazy_itable_init=0,lazy_journal_init=0 /dev/nullb0 64M && mkdir -p /var/lib/pmig && mount /dev/nullb0 /var/lib/pmig";
    let builder = Cluster::builder().guests(2).memory_mib(2048);
    let cluster = &builder.logs(rig.fresh_logs("bench-disks")?).boot()?;
    cluster.in_each_guest(|_, guest| guest.run_ok_within(120, DISK))?;
    Criu::install(cluster, criu)?;
    let _agents = cluster.with_insecure_agents()?;
    beside_peers(cluster, JOBS[1].0, " on two CPUs and slow disks", runs)
}

/// Measures the jobs whose names contain `only`.
pub(crate) fn of_jobs(rig: &Rig, criu: &Path, only: &str, runs: u32) -> Result<Vec<Comparison>> {
    let mut rows = on_one_cpu(rig, criu, only, runs)?;
    if "slow disks".contains(only) {
        rows.extend(with_slow_disks(rig, criu, runs)?);
    }
    Ok(rows)
}

fn on_one_cpu(rig: &Rig, criu: &Path, only: &str, runs: u32) -> Result<Vec<Comparison>> {
    let cluster = &boot(rig, "bench-pause")?;
    Criu::install(cluster, criu)?;
    let _agents = cluster.with_insecure_agents()?;
    let mut rows = beside_peers(cluster, only, "", runs)?;
    if "visitor".contains(only) {
        let by_pmig = |options| cluster.by_pmig(&format!("{SWEEP} {options}"), AUTO);
        let all = in_turns(runs, || by_pmig(FROM_A_SHELL), || by_pmig(""))?;
        let pauses = Vec::from_iter(all.iter().map(|(own, other)| (own.pause, other.pause)));
        rows.push(Comparison {
            phases: phases::medians(&Vec::from_iter(all.iter().map(|(own, _)| &own.report)))?,
            ..times("pause of a visitor ÷ that of the detached job", &pauses)
        });
    }
    if "open files".contains(only) {
        rows.push(tenfold(
            cluster,
            ("files", 100),
            &format!("distinct=1 {FROM_A_SHELL}"),
            runs,
        )?);
    }
    Ok(rows)
}

/// Measures detached programs: other strategies, kinds of memory and sizes, and TLS.
pub(crate) fn variants(rig: &Rig, criu: &Path, runs: u32) -> Result<Vec<Comparison>> {
    let builder = Cluster::builder().guests(2).memory_mib(4096);
    let cluster = &builder.logs(rig.fresh_logs("bench-variants")?).boot()?;
    Criu::install(cluster, criu)?;
    let agents = cluster.with_insecure_agents()?;
    let mut rows = vec![total(cluster, LATE, runs)?, tree(cluster, LATE, runs)?];
    for kind in (1..).zip([
        "anonymous memory",
        "System V memory",
        "memfd",
        "file on tmpfs",
    ]) {
        rows.push(shared(cluster, kind, runs)?);
    }
    rows.extend(scaling(cluster, runs)?);
    rows.push(tenfold(cluster, ("processes", 4), "", runs)?);
    drop(agents);
    let _agents = cluster.with_agents()?;
    for row in sweeping(cluster, runs)?
        .into_iter()
        .chain([total(cluster, AUTO, runs)?])
    {
        rows.push(Comparison {
            metric: format!("with TLS for pmig alone: {}", row.metric),
            limit: None,
            ..row
        });
    }
    Ok(rows)
}

fn sweeping(hosts: &dyn Hosts, runs: u32) -> Result<[Comparison; 2]> {
    hosts
        .by_pmig("size=1", AHEAD)
        .and(hosts.by_criu("size=1", AHEAD))?;
    let all = in_turns(
        runs,
        || hosts.by_pmig(SWEEP, AUTO),
        || hosts.by_criu(SWEEP, AHEAD),
    )?;
    let all = all
        .iter()
        .map(|(own, criu)| ((own.pause, *criu), (own.reported, own.pause)));
    let (pauses, reports): (Vec<_>, Vec<_>) = all.unzip();
    Ok([
        times(
            "pause of a program that sweeps 128 MiB ÷ CRIU's after two pre-dumps",
            &pauses,
        )
        .at_most(0.15),
        times("reported downtime and page wait ÷ that pause", &reports),
    ])
}

fn total(hosts: &dyn Hosts, strategy: &str, runs: u32) -> Result<Comparison> {
    // Like raw TCP, it has the CPUs almost to itself.
    let own = || Ok(hosts.by_pmig("size=256 pause=100", strategy)?.total);
    let pairs = in_turns(runs, own, || hosts.by_tcp(256))?;
    Ok(times(
        &format!("total time for 256 MiB by `{strategy}` ÷ raw TCP"),
        &pairs,
    )
    .at_most(1.3))
}

fn tree(hosts: &dyn Hosts, criu: &str, runs: u32) -> Result<Comparison> {
    let pairs = in_turns(
        runs,
        || Ok(hosts.by_pmig(TREE, AUTO)?.pause),
        || hosts.by_criu(TREE, criu),
    )?;
    let how = if criu == AHEAD {
        "after two pre-dumps"
    } else {
        "with `lazy-pages`"
    };
    Ok(times(
        &format!("pause of 32 forked processes of 8 MiB ÷ CRIU's {how}"),
        &pairs,
    )
    .at_most(0.1))
}

/// Measures by how much each further process lengthens the pause after a pre-copy.
pub(crate) fn per_process(hosts: &dyn Hosts, runs: u32) -> Result<Comparison> {
    let slope = |pause: &dyn Fn(&str) -> Result<f64>| {
        let of = |count: u32| pause(&format!("size=8 each=8 processes={count}"));
        Ok((of(17)? - of(1)?) / 16.0)
    };
    let pairs = in_turns(
        runs,
        || slope(&|victim| Ok(hosts.by_pmig(victim, AUTO)?.pause)),
        || slope(&|victim| hosts.by_criu(victim, AHEAD)),
    )?;
    Ok(times(
        "pause for each further process of 8 MiB ÷ CRIU's after two pre-dumps",
        &pairs,
    ))
}

fn shared(cluster: &Cluster, (kind, name): (u32, &str), runs: u32) -> Result<Comparison> {
    let run = |_| {
        let victim = Victim::start(cluster, &format!("size=64 shared={kind} write=1 pause=10"))?;
        hosts::migrate(cluster, &victim.pid.to_string())?;
        let sent = victim.finish(cluster)?.bytes;
        cluster.in_each_guest(|_, guest| guest.run_ok("rm -f /dev/shm/victim"))?;
        Ok((sent as f64, 64.0 * MIB))
    };
    let pairs = (0..runs).map(run).collect::<Result<Vec<_>>>()?;
    let metric = format!("bytes on the link during the pause ÷ shared {name}");
    Ok(Comparison::of((&metric, "MiB", 1.0 / MIB), &pairs).at_most(0.05))
}

/// Returns the CPU seconds of both agents so far.
fn agents_time(cluster: &Cluster) -> Result<f64> {
    let read = "awk '{ print ($14 + $15) / 100 }' /proc/$(pgrep -ox pmigctl)/stat";
    let times = cluster.in_each_guest(|_, guest| Ok(guest.run_ok(read)?.parse::<f64>()?))?;
    Ok(times.iter().sum())
}

/// Returns the pause, the total time, the agents' CPU time, and the peak of the MiB that the destination has used.
fn footprint(cluster: &Cluster, mib: u32) -> Result<[f64; 4]> {
    let before = agents_time(cluster)?;
    let sampler = cluster.guest(1).spawn("exec free --mebi --seconds 0.2")?;
    let times = cluster.by_pmig(&format!("size={mib}"), AUTO)?;
    sampler.signal(libc::SIGTERM)?;
    let samples = sampler.wait(Duration::from_secs(10))?.text();
    let used = |line: &str| {
        line.strip_prefix("Mem:")?
            .split_whitespace()
            .nth(1)?
            .parse()
            .ok()
    };
    let used: Vec<u32> = samples.lines().filter_map(used).collect();
    let (most, least) = used
        .iter()
        .max()
        .zip(used.iter().min())
        .context("no samples")?;
    Ok([
        times.pause,
        times.total,
        agents_time(cluster)? - before,
        f64::from(most - least),
    ])
}

fn scaling(cluster: &Cluster, runs: u32) -> Result<[Comparison; 4]> {
    const LARGE: u32 = 2560;
    let all = in_turns(
        runs,
        || footprint(cluster, LARGE),
        || footprint(cluster, 256),
    )?;
    let row = |index: usize, what: &str| {
        let pairs: Vec<_> = all
            .iter()
            .map(|(large, small)| (large[index], small[index]))
            .collect();
        times(&format!("{what} for 2.5 GiB ÷ that for 256 MiB"), &pairs)
    };
    let peaks: Vec<_> = all
        .iter()
        .map(|(large, _)| (large[3], LARGE.into()))
        .collect();
    Ok([
        row(0, "pause").at_most(1.5),
        row(1, "total time").at_most(10.0),
        row(2, "CPU time of the agents").at_most(10.0),
        Comparison::of(
            (
                "peak memory on the destination ÷ that of the process",
                "MiB",
                1.0,
            ),
            &peaks,
        )
        .at_most(1.1),
    ])
}

/// Compares the pause for ten times `count` of something with that for `count`.
fn tenfold(
    cluster: &Cluster,
    (what, count): (&str, u32),
    options: &str,
    runs: u32,
) -> Result<Comparison> {
    let pause = |count| {
        Ok(cluster
            .by_pmig(&format!("size=16 {what}={count} {options}"), AUTO)?
            .pause)
    };
    let pairs = in_turns(runs, || pause(10 * count), || pause(count))?;
    Ok(times(
        &format!("pause for {} {what} ÷ that for {count}", 10 * count),
        &pairs,
    )
    .at_most(10.0))
}
