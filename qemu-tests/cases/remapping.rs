// SPDX-License-Identifier: GPL-2.0
//! Programs that change their mappings during pre-copy, and names in `/proc` that are not UTF-8.

use std::time::Duration;

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::agents::Agents;
use qemu_tests::extent::is_thorough;
use qemu_tests::Case;
use qemu_tests::Cluster;
use serde_json::Value;

use crate::cases::thp::collapsed_pages;
use crate::cases::workload::agents;
use crate::cases::workload::migrate;
use crate::cases::workload::travel;
use crate::cases::workload::travel_with;
use crate::cases::workload::Workload;

const FAILED: &str = "pre-copy has failed for process";

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "remap_grows: a shared mapping grows and shrinks without pause while its process moves there and back",
            grows,
        )
        .timeout(if is_thorough() { 3600 } else { 180 }).shares_agents(),
        Case::new(
            "remap_across: no mremap fails and no write is lost during a pre-copy or after an aborted one, and little is sent twice",
            across,
        )
        .timeout(180).shares_agents(),
        Case::new(
            "byte_names: a process name, files and mount points that are not UTF-8, there and back",
            byte_names,
        ).shares_agents(),
    ]
}

fn grows(cluster: &Cluster) -> Result<()> {
    let round_trips = if is_thorough() { 100 } else { 1 };
    travel(cluster, "grows_mapping.py", &[1, 0].repeat(round_trips))
}

fn across(cluster: &Cluster) -> Result<()> {
    /// The mapping of the workload that merges with a new one in every turn, and is not written to.
    const LARGE_PAGES: u64 = 24 << 8;
    let agents = agents(cluster)?;
    let workload = Workload::start(cluster.guest(0), "remaps pause=20")?;
    meddle_during_precopy(cluster, &agents, &workload, 0, Ending::Aborted)?;

    let before = collapsed_pages(cluster.guest(0))?;
    let report: Value = serde_json::from_str(&migrate(cluster, &agents, &workload, 0, 1)?)?;
    let collapsed = collapsed_pages(cluster.guest(0))? - before;
    let number = |name: &str| report[name].as_u64().with_context(|| format!("no {name}"));
    let (ahead, all) = (number("pages_ahead")?, number("pages")?);
    ensure!(
        ahead >= LARGE_PAGES && all < LARGE_PAGES * 3 / 2 + collapsed,
        "the pre-copy was not incremental: {report}"
    );
    ensure!(
        report["strategy"] == "pre-copy",
        "the default may use post-copy: {report}"
    );
    ensure!(!report["notes"].to_string().contains(FAILED), "{report}");
    workload.wait_for_beat(cluster.guest(1))?;

    meddle_during_precopy(cluster, &agents, &workload, 1, Ending::Completed)?;
    workload.finish(cluster.guest(0))?;
    Ok(())
}

#[derive(Clone, Copy, PartialEq)]
enum Ending {
    Aborted,
    Completed,
}

/// Starts a pre-copy over a slow link, and lets the workload meddle once some of its memory has been sent.
fn meddle_during_precopy(
    cluster: &Cluster,
    agents: &Agents<'_>,
    workload: &Workload,
    from: usize,
    ending: Ending,
) -> Result<()> {
    const SENT: &str = "cat /sys/class/net/eth0/statistics/tx_bytes";
    let (source, to) = (cluster.guest(from), 1 - from);
    let (pid, log) = (workload.pid, &workload.log);
    let count = workload.text(source)?.matches("meddled").count() + 1;
    let sent: u64 = source.run_ok(SENT)?.parse()?;
    cluster.limit_link(from, 20)?;
    let destination = cluster.guest(to).name();
    let command = format!("migrate --json --strategy pre-copy {pid} {destination}");
    let moving = agents.spawn(from, &command)?;
    // That includes the start of the large mapping.
    let has_sent = format!("[ $({SENT}) -gt {} ]", sent + (1 << 20));
    source.wait_until(30, &format!("{has_sent} || grep -q FAIL {log}"))?;
    workload.ensure_unharmed(source)?;
    source.run_ok(&format!("kill -USR1 {pid}"))?;
    source.wait_until(30, &format!("grep -qE 'FAIL|meddled {count}' {log}"))?;
    if ending == Ending::Aborted {
        moving.signal(libc::SIGINT)?;
    }
    cluster.limit_link(from, 0)?;
    let output = moving.wait(Duration::from_secs(60))?;
    workload.ensure_unharmed(source)?;
    ensure!(
        output.success() == (ending == Ending::Completed),
        "{output}"
    );
    ensure!(
        !output.success() || output.text().contains(&format!("{FAILED} {pid},")),
        "the report does not say that the memory was sent again: {output}"
    );
    let place = if output.success() { to } else { from };
    workload.ensure_only_in(cluster, place)?;
    workload.wait_for_beat(cluster.guest(place))
}

fn byte_names(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?.by("auto --copy-files");
    let travelled = travel_with(cluster, &agents, "byte_names.py", &[1, 0]);
    for guest in cluster.guests() {
        guest.run_ok("rm -f /var/tmp/byte-names-*")?;
    }
    travelled
}
