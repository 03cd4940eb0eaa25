// SPDX-License-Identifier: GPL-2.0

//! A visitor's file access beside that of an NFS client of the same directory.

use crate::comparison::Comparison;
use anyhow::Result;
use qemu_tests::rig::Rig;
use qemu_tests::Cluster;

const METER: &str = "/pmig/workloads/bench_files.py";
/// In the order of the meter.
const WORK: [&str; 8] = [
    "stat and read 200 files of 4 KiB",
    "the same again",
    "create and remove 200 files",
    "read 32 MiB",
    "the same again",
    "write 2,000 lines to a log",
    "compute",
    "read 1,500 files in /usr",
];

/// Measures between two guests, without TLS, which NFS lacks too.
pub(crate) fn measure(rig: &Rig, count: u32) -> Result<Vec<Comparison>> {
    let builder = Cluster::builder().guests(2).memory_mib(2048);
    let cluster = builder.logs(rig.fresh_logs("bench-files")?).boot()?;
    let _agents = cluster.with_insecure_agents()?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let address = |name| format!("$(getent ahostsv4 {name} | awk '!/^127/ {{ print $1; exit }}')");
    node1.run_ok_within(120, &format!("{METER} prepare {}", address("node2")))?;
    let of_nfs = format!(
        "set -e; modprobe nfsv4; server={}; mount -t nfs4 -o vers=4.2,addr=$server $server:/ /mnt
        {METER} work /mnt </dev/null 2>/dev/null; umount /mnt",
        address("node1")
    );
    let measure = |is_visitor| -> Result<[f64; WORK.len()]> {
        let told = match is_visitor {
            true => node1.run_ok_within(600, &format!("{METER} visit | cat"))?,
            false => node2.run_ok_within(600, &of_nfs)?,
        };
        Ok(serde_json::from_str(&told)?)
    };
    let mut pairs = Vec::new();
    for number in 0..=count {
        let is_visitor_first = number % 2 == 0;
        let (first, second) = (measure(is_visitor_first)?, measure(!is_visitor_first)?);
        pairs.push(if is_visitor_first {
            (first, second)
        } else {
            (second, first)
        });
    }
    let row = |(index, name): (usize, &&str)| {
        // The first pair has warmed the home node's caches.
        let all = pairs[1..]
            .iter()
            .map(|(own, other)| (own[index], other[index]));
        Comparison::of((name, "ms", 1e3), &all.collect::<Vec<_>>())
    };
    Ok(WORK.iter().enumerate().map(row).collect())
}
