// SPDX-License-Identifier: GPL-2.0

//! What systemd adds to the total time of a migration.

use anyhow::Result;
use qemu_tests::agents::TOOL;
use qemu_tests::rig::Rig;
use qemu_tests::Cluster;
use qemu_tests::Mode;

use crate::comparison::compare;
use crate::comparison::Comparison;
use crate::hosts;

const UNIT: &str = "[Service]\nType=exec\nExecStart=/usr/bin/sleep infinity\nRestart=always\n";

pub(crate) fn measure(rig: &Rig, runs: u32) -> Result<Vec<Comparison>> {
    let builder = Cluster::builder().guests(2).mode(Mode::Systemd);
    let cluster = builder.logs(rig.fresh_logs("bench-services")?).boot()?;
    let _agents = cluster.with_agents()?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    cluster.in_each_guest(|_, guest| {
        guest.put("/etc/systemd/system/small.service", UNIT.as_bytes(), 0o644)
    })?;
    let total = |target: &str| hosts::seconds(&hosts::migrate(&cluster, target)?, "total_us");
    let service = || {
        node1.run_ok("systemctl start small")?;
        let time = total("small.service")?;
        // These also wait for the reloads that follow the migration.
        node1.run_ok("! systemctl is-active small")?;
        node2.run_ok("systemctl is-active small && systemctl stop small")?;
        node1.run_ok(&format!("{TOOL} set-aside --take-back small.service"))?;
        Ok(time)
    };
    let alone = || {
        let time = total(&node1.start("sleep infinity", "/dev/null")?.to_string())?;
        node2.run_ok("pkill -x sleep").map(|_| time)
    };
    let reload = || {
        let time = "TIMEFORMAT=%R; { time systemctl daemon-reload; } 2>&1";
        Ok(node1.run_ok(time)?.parse()?)
    };
    let row = |what: &str, baseline| {
        compare(
            (
                &format!("total time of a small service ÷ {what}"),
                "ms",
                1e3,
            ),
            runs,
            [&service, baseline],
        )
    };
    Ok(vec![
        row("that of its process alone, with TLS", &alone)?.at_most(3.0),
        row("one `systemctl daemon-reload`", &reload)?,
    ])
}
