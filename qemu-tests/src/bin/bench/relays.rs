// SPDX-License-Identifier: GPL-2.0

//! What ties cost: a relay beside the link that carries it, and the downtime beside that of a process without ties.

use anyhow::Result;
use qemu_tests::agents::TOOL;
use qemu_tests::rig::Rig;
use qemu_tests::Cluster;

use crate::comparison::compare;
use crate::comparison::Comparison;
use crate::comparison::Measurement;
use crate::page_rate;

const METER: &str = "/pmig/workloads/bench_relay.py";
/// The delay that `netem` adds in each direction, for a link like one between two racks.
const DELAY: &str = "500us";

const SSHD: &str = "ssh-keygen -q -t ed25519 -N '' -f /shared/key && mkdir -p -m 755 /run/sshd &&
    /usr/sbin/sshd -o StrictModes=no -o AuthorizedKeysFile=/shared/key.pub && until ss -Htln | grep -q ':22 '; do sleep 0.1; done";
const TUNNEL: &str = "mkdir -p /root/.ssh && cp -p /shared/key /root/.ssh/id_ed25519 &&
    ssh -fN -o StrictHostKeyChecking=no -L 7001:localhost:7001 -L 7002:localhost:7002 node2 </dev/null >/dev/null 2>&1";

/// Measures between two guests, with the agents' default of TLS.
pub(crate) fn measure(rig: &Rig, count: u32) -> Result<Vec<Comparison>> {
    let builder = Cluster::builder().guests(2).memory_mib(2048);
    let cluster = builder.logs(rig.fresh_logs("bench-relays")?).boot()?;
    // A relay has one connection.
    let agents = cluster.with_agents()?.by("stop-and-copy --streams 1");
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    node2.run_ok(&format!(
        "setsid -f {METER} serve </dev/null >/dev/null 2>&1; {SSHD}"
    ))?;
    node1.run_ok(TUNNEL)?;
    let meter = |what: &str| -> Result<f64> {
        let told = node1.run_ok_within(300, &format!("{METER} {what}"))?;
        Ok(told.trim().parse()?)
    };
    let pages = || page_rate(&cluster, &agents, "size=32").map(|bits| bits / 8.0);
    let untied = || meter("untied_downtime");
    let round_trips: [Measurement<'_>; 2] =
        [&|| meter("round_trip"), &|| meter("round_trip_to node2")];
    let milliseconds = |metric| (metric, "ms", 1e3);
    let mut rows =
        vec![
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
        compare(
            milliseconds("round trip over a relay ÷ that over `ssh -L`"),
            count,
            [round_trips[0], &|| meter("round_trip_to 127.0.0.1")],
        )?,
        compare(
            (
                "throughput of a relayed connection ÷ that of `ssh -L`",
                "MB/s",
                1e-6,
            ),
            count,
            [&|| meter("throughput"), &|| meter("throughput_to 127.0.0.1")],
        )?,
        compare(
            milliseconds("`run --on HOST true` ÷ `ssh HOST true`"),
            count,
            [
                &|| meter(&format!("elapsed {TOOL} run --on node2 true")),
                &|| meter("elapsed ssh node2 true"),
            ],
        )?,
    ];
    for guest in [node1, node2] {
        guest.run_ok(&format!(
            "tc qdisc replace dev eth0 root netem delay {DELAY}"
        ))?;
    }
    rows.push(compare(
        milliseconds("round trip over a relay ÷ that of TCP, with 1 ms of `netem` delay"),
        count,
        round_trips,
    )?);
    Ok(rows)
}
