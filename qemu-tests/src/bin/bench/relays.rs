// SPDX-License-Identifier: GPL-2.0

//! What ties cost: a relay beside the link that carries it, and the downtime beside that of a process without ties.

use anyhow::Result;
use qemu_tests::rig::Rig;
use qemu_tests::Cluster;

use crate::comparison::compare;
use crate::comparison::Comparison;
use crate::comparison::Measurement;
use crate::page_rate;

const METER: &str = "/pmig/workloads/bench_relay.py";
/// The delay that `netem` adds in each direction, for a link like one between two racks.
const DELAY: &str = "500us";

/// Measures between two guests, with the agents' default of TLS.
pub(crate) fn measure(rig: &Rig, count: u32) -> Result<Vec<Comparison>> {
    let builder = Cluster::builder().guests(2).memory_mib(2048);
    let cluster = builder.logs(rig.fresh_logs("bench-relays")?).boot()?;
    // A relay has one connection.
    let agents = cluster.with_agents()?.by("stop-and-copy --streams 1");
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    node2.run_ok(&format!(
        "setsid -f {METER} echo_server </dev/null >/dev/null 2>&1"
    ))?;
    let meter = |what: &str| -> Result<f64> {
        let told = node1.run_ok_within(300, &format!("{METER} {what}"))?;
        Ok(told.trim().parse()?)
    };
    let pages = || page_rate(&cluster, &agents, "size=32").map(|bits| bits / 8.0);
    let untied = || meter("untied_downtime");
    let round_trips: [Measurement<'_>; 2] = [&|| meter("round_trip"), &|| meter("link_round_trip")];
    let milliseconds = |metric| (metric, "ms", 1e3);
    let mut rows = vec![
        compare(
            (
                "throughput of a relayed connection ÷ that of one page stream",
                "MB/s",
                1e-6,
            ),
            count,
            [&|| meter("throughput"), &pages],
        )?,
        compare(
            milliseconds(
                "downtime with a parent, a terminal, a pipe and a connection ÷ that without ties",
            ),
            count,
            [&|| meter("tied_downtime"), &untied],
        )?,
        compare(
            milliseconds("downtime without ties ÷ that with `--home=never`"),
            count,
            [&untied, &|| meter("untied_downtime --home=never")],
        )?,
        compare(
            milliseconds("round trip over a relay ÷ that of TCP without TLS"),
            count,
            round_trips,
        )?,
    ];
    for guest in [node1, node2] {
        guest.run_ok(&format!(
            "tc qdisc replace dev eth0 root netem delay {DELAY}"
        ))?;
    }
    rows.push(compare(
        milliseconds("the same with 1 ms of `netem` delay"),
        count,
        round_trips,
    )?);
    Ok(rows)
}
