// SPDX-License-Identifier: GPL-2.0

//! A far host: what `netem` delay does to the pause and to throughput.

use anyhow::Result;
use qemu_tests::rig::Rig;
use qemu_tests::Cluster;

use crate::comparison::compare;
use crate::comparison::Comparison;
use crate::hosts::Hosts;
use crate::page_rate;
use crate::stalls::AUTO;

/// Round trips in milliseconds. An emulated pause varies by more than a few of the first, so they are counted with the second.
const FAR: u32 = 30;
const VERY_FAR: u32 = 300;

/// Measures between two guests, without TLS, whose emulated cipher would be the limit.
pub(crate) fn measure(rig: &Rig, count: u32) -> Result<Vec<Comparison>> {
    let builder = Cluster::builder().guests(2).memory_mib(2048);
    let cluster = &builder.logs(rig.fresh_logs("bench-far")?).boot()?;
    let agents = cluster.with_insecure_agents()?.by("stop-and-copy");
    let delayed = |round_trip: u32, work: &dyn Fn() -> Result<f64>| {
        (0..2).try_for_each(|index| cluster.delay_link(index, round_trip / 2, 0))?;
        work()
    };
    let mut rows = Vec::new();
    for (what, victim) in [
        ("a job", "size=16 sweep=1"),
        ("a visitor with 100 open files", "size=16 files=100"),
    ] {
        let pause = || Ok(cluster.by_pmig(victim, AUTO)?.pause);
        let added = || Ok(delayed(VERY_FAR, &pause)? - delayed(0, &pause)?);
        let metric = format!("what the delay adds to the pause of {what} ÷ one round trip");
        let round_trip = || Ok(f64::from(VERY_FAR) / 1e3);
        rows.push(compare((&metric, "ms", 1e3), count, [&added, &round_trip])?.at_most(5.0));
    }
    let meter = |command: &str| -> Result<f64> {
        let command = format!("/pmig/workloads/{command} | cat");
        Ok(cluster.guest(0).run_ok_within(300, &command)?.parse()?)
    };
    cluster
        .guest(0)
        .run_ok("/pmig/workloads/bench_files.py files")?;
    let rates: [(&str, &dyn Fn() -> Result<f64>); 3] = [
        ("pages", &|| {
            Ok(page_rate(cluster, &agents, "size=512")? / 8.0)
        }),
        ("a relayed connection", &|| {
            meter("bench_relay.py throughput 128")
        }),
        ("a served file", &|| meter("bench_files.py throughput")),
    ];
    for (what, rate) in rates {
        let metric = format!("throughput of {what} with {FAR} ms ÷ that without delay");
        rows.push(compare(
            (&metric, "MB/s", 1e-6),
            count,
            [&|| delayed(FAR, rate), &|| delayed(0, rate)],
        )?);
    }
    Ok(rows)
}
