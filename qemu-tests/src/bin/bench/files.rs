// SPDX-License-Identifier: GPL-2.0

//! A visitor's file access beside that of an NFS client of the same directory.

use crate::comparison::Comparison;
use crate::pause;
use crate::statistics::in_turns;
use anyhow::Result;
use qemu_tests::rig::Rig;

const METER: &str = "/pmig/workloads/bench_files.py";
/// In the order of the meter.
pub(crate) const WORK: [&str; 9] = [
    "stat and read 200 files of 4 KiB",
    "read those files again",
    "create and remove 200 files",
    "read 32 MiB",
    "read that file again",
    "write 2,000 lines to a log",
    "compute",
    "read 1,500 files in /usr",
    "list a tree 30 directories deep, 200 times",
];

/// Measures between two guests, without TLS, which NFS lacks too.
pub(crate) fn measure(rig: &Rig, count: u32) -> Result<Vec<Comparison>> {
    let cluster = pause::boot(rig, "bench-files")?;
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
    compare(&WORK, count, measure)
}

/// Returns a row for each of the first kinds of `work`. `measure` is told whether it is pmig's turn.
pub(crate) fn compare(
    work: &[&str],
    count: u32,
    measure: impl Fn(bool) -> Result<[f64; WORK.len()]>,
) -> Result<Vec<Comparison>> {
    let pairs = in_turns(count + 1, || measure(true), || measure(false))?;
    let row = |(index, name): (usize, &&str)| {
        // The first pair has warmed the home node's caches.
        let all = pairs[1..]
            .iter()
            .map(|(own, other)| (own[index], other[index]));
        Comparison::of((name, "ms", 1e3), &all.collect::<Vec<_>>())
    };
    Ok(work.iter().enumerate().map(row).collect())
}
