// SPDX-License-Identifier: GPL-2.0

//! Pre-copy into the address spaces and shmem files that the processes will have, and the wait that post-copy adds.

use std::time::Duration;

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::Case;
use qemu_tests::Cluster;
use serde_json::Value;

use crate::cases::thp::collapsed_pages;
use crate::cases::thp::has_thp;
use crate::cases::workload::agents;
use crate::cases::workload::migrate;
use crate::cases::workload::Workload;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "precopy_keeps_sharing: shared memory and forked pages are pre-copied, stay shared, and miss no write",
            |cluster| in_place(cluster, 24),
        )
        .timeout(300),
        Case::new(
            "precopy_keeps_huge_pages: the same with huge pages that are not split",
            |cluster| in_place(cluster, 80),
        )
        .timeout(300)
        .thorough(),
        Case::new("precopy_survives_a_taken_tid: huge pages arrive whole, also if a TID is taken after the pre-copy", taken_late).timeout(200),
        Case::new("postcopy_wait_is_limited: the wait for post-copy pages is estimated, limited and reported", page_wait)
            .shares_agents()
            .timeout(120),
    ]
}

fn number(report: &str, key: &str) -> Result<u64> {
    let report: Value = serde_json::from_str(report)?;
    report[key]
        .as_u64()
        .with_context(|| format!("no {key}: {report}"))
}

fn in_place(cluster: &Cluster, large: u64) -> Result<()> {
    const PSS: &str = "cat $(pgrep -x shmem_writes | sed 's,.*,/proc/&/smaps_rollup,') 2>/dev/null | awk '/^Pss_Anon/ { sum += $2 } END { print sum }'";
    let agents = agents(cluster)?.by("auto");
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let collapsed = || anyhow::Ok((collapsed_pages(node1)? + collapsed_pages(node2)?) >> 8);
    let before = collapsed()?;
    // An earlier case has left its copy.
    node2.run_ok("rm -f /dev/shm/shmem_writes")?;
    let workload = Workload::start(node1, &format!("shmem_writes large={large}"))?;
    let hasty = format!(
        "migrate --json --strategy pre-copy --max-downtime 30ms {} node2",
        workload.pid
    );
    let refused = agents.pmigctl(0, &hasty)?;
    ensure!(!refused.success(), "{refused}");
    node2.wait_until(
        30,
        "! pgrep -x pmig-vessel && ! grep -qw 4194304 /proc/sysvipc/shm",
    )?;
    for (from, to) in [(0, 1), (1, 0)] {
        let report = migrate(cluster, &agents, &workload, from, to)?;
        let ahead = number(&report, "pages_ahead")?;
        // Records, the two copies of the named file of 1 MiB, and the dirty pages of four files of 4 MiB.
        let other = number(&report, "bytes")?.saturating_sub(number(&report, "pages")? << 12);
        let pss = cluster.guest(to).run_ok(PSS)?.parse::<u64>()? >> 10;
        println!(
            "          {ahead} pages ahead, {other} bytes of files and records, {pss} MiB resident"
        );
        // A slow link never catches up with the 5 MiB of private pages that are rewritten all the time.
        let cold = (large + 12).saturating_sub(collapsed()? - before);
        ensure!(ahead > cold << 8 && other < 4 << 20, "{report}");
        // Three copies if the sharing were lost. khugepaged unshares what it collapses.
        ensure!(
            pss < large + 24 + collapsed()? - before,
            "{pss} MiB are resident"
        );
        let log = agents.log(to)?;
        ensure!(
            !log.contains("cannot stage") && !log.contains("discarding"),
            "{log}"
        );
        workload.wait_for_beat(cluster.guest(to))?;
    }
    workload.finish(node1).map(drop)
}

/// Leaves a session with the ID of the argument, but no such task.
const LEADERLESS: &str = "
import os, sys, time
last = open('/proc/sys/kernel/ns_last_pid').read()
def set_last(pid):
    with open('/proc/sys/kernel/ns_last_pid', 'w') as file:
        file.write(str(pid))
wanted, child = int(sys.argv[1]), 0
while child != wanted:
    set_last(wanted - 1)
    child = os.fork()
    if child == 0:
        set_last(last)
        os.setsid()
        if os.getpid() == wanted and os.fork() == 0:
            os.closerange(0, 3)
            time.sleep(1000)
        os._exit(0)
    os.wait()
";

fn taken_late(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let workload = Workload::start(node1, "bench_victim size=8 threads=2 write=1 pause=10")?;
    let pid = workload.pid;
    let huge = "awk '/^AnonHuge/ { print $2 }' /proc/$(pgrep -x bench_victim)/smaps_rollup";
    let tid = node1.run_ok(&format!("ls /proc/{pid}/task | grep -vx {pid}"))?;
    // The pre-copy lasts until the link is fast again.
    cluster.limit_link(0, 1)?;
    let moving = agents.spawn(0, &format!("migrate --strategy pre-copy {pid} node2"))?;
    node2.wait_until(60, "pgrep -x pmig-vessel")?;
    node2
        .command(["python3", "-c", LEADERLESS, &tid])
        .output_ok()?;
    cluster.limit_link(0, 0)?;
    let moved = moving.wait(Duration::from_secs(120))?;
    ensure!(moved.success(), "{moved}");
    let log = agents.log(1)?;
    ensure!(log.contains(&tid), "the restore has not met the TID: {log}");
    let huge = node2.run_ok(huge)?;
    ensure!(
        huge.parse::<u32>()? >= 8 << 10 || !(has_thp(node1)? && has_thp(node2)?),
        "{huge} KiB of huge pages"
    );
    workload.finish(node2).map(drop)
}

fn page_wait(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?.by("post-copy");
    let workload = Workload::start(cluster.guest(0), "bench_victim size=16 sweep=1 pause=10")?;
    let estimate = agents.pmigctl(
        0,
        &format!(
            "migrate --json --strategy post-copy --dry-run {} node2",
            workload.pid
        ),
    )?;
    let expected = number(&estimate.text(), "page_wait_us")?;
    let hasty = format!(
        "migrate --json --strategy post-copy --max-downtime {}ms {} node2",
        expected / 1000,
        workload.pid
    );
    let refused = agents.pmigctl(0, &hasty)?;
    ensure!(
        refused.text().contains("\"downtime-exceeded\""),
        "{refused}"
    );
    let report = migrate(cluster, &agents, &workload, 0, 1)?;
    ensure!(
        (1..number(&report, "total_us")?).contains(&number(&report, "page_wait_us")?),
        "{report}"
    );
    workload.finish(cluster.guest(1)).map(drop)
}
