// SPDX-License-Identifier: GPL-2.0

//! Memory that a host has to prepare, or that several processes have together.

use crate::cases::workload::travel_with;
use anyhow::ensure;
use anyhow::Result;
use qemu_tests::Case;
use qemu_tests::Cluster;
use qemu_tests::Guest;

use crate::cases::refusals::exit;
use crate::cases::workload::agents;
use crate::cases::workload::migrate;
use crate::cases::workload::travel;
use crate::cases::workload::Workload;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "forked_child_keeps_its_changes: what a fork copies and a child changes: guards, keys, policies, filters, CPU time",
            |cluster| travel(cluster, "forked_memory", &[1, 0]),
        )
        .timeout(180).shares_agents(),
        Case::new(
            "cow_pages_stay_shared: pages that fork left shared stay shared",
            shared_by_fork,
        )
        .timeout(240).thorough(),
        Case::new("swapped_memory_moves: memory that is swapped out", swapped).thorough(),
        Case::new(
            "private_hugetlb_moves: huge pages of every protection, and back",
            |cluster| huge_pages(cluster, 2048, 7, "hugetlb_private", &[1, 0, 1]),
        ).shares_agents(),
        Case::new(
            "shared_hugetlb_moves: huge pages of several processes, in files and segments, and back",
            |cluster| huge_pages(cluster, 2048, 13, "hugetlb_shared", &[1, 0]),
        ).thorough(),
        Case::new("gigantic_pages_move: a page of 1 GiB, private and shared", |cluster| {
            travel(cluster, "hugetlb_shared shift=30 alone=1", &[1])?;
            huge_pages(cluster, 1 << 20, 1, "hugetlb_private shift=30 alone=1", &[1])
        })
        .memory_mib(5120)
        // Later so much memory in one piece may not be found.
        .append("hugepagesz=1G hugepages=1")
        .timeout(180).thorough(),
        Case::new(
            "numa_policies_survive_fewer_nodes: policies that name two nodes outlast a host with one, unless they need the other",
            two_nodes,
        )
        .guests(3)
        .nodes([2, 2, 1])
        .timeout(120).thorough(),
        Case::new(
            "round_trip_memory: the same with guards, keys, policies and settings",
            |cluster| {
                for workload in ["guard_regions", "protection_keys", "numa_policies", "mm_settings"] {
                    travel(cluster, workload, &[1, 0])?;
                }
                Ok(())
            },
        )
        .timeout(180)
        .thorough(),
    ]
}

/// Bytes of memory that a program's processes have together, what several have counted once.
fn memory_of(workload: &Workload, guest: &Guest) -> Result<u64> {
    let pids = workload.processes(guest)?;
    let files: Vec<String> = pids
        .iter()
        .map(|pid| format!("/proc/{pid}/smaps_rollup"))
        .collect();
    let script = format!(
        "awk '/^Pss_Anon:/ {{ sum += $2 }} END {{ print sum }}' {}",
        files.join(" ")
    );
    Ok(guest.run_ok(&script)?.trim().parse::<u64>()? * 1024)
}

fn shared_by_fork(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let workload = Workload::start(
        node1,
        "process_tree workers=50 megabytes=32 quiet=1 pause=100",
    )?;
    let before = memory_of(&workload, node1)?;
    migrate(cluster, &agents, &workload, 0, 1)?;
    let after = memory_of(&workload, node2)?;
    ensure!(
        after <= before + before / 20,
        "{before} bytes became {after}"
    );
    workload.finish(node2)?;
    Ok(())
}

/// Swaps out all anonymous memory of a process.
const PAGE_OUT: &str = "
import ctypes, os, struct, sys
libc = ctypes.CDLL(None, use_errno=True)
PROCESS_MADVISE, MADV_PAGEOUT = 440, 21
pid = int(sys.argv[1])
process = os.pidfd_open(pid)
for line in open(f'/proc/{pid}/maps'):
    span, protection, _, device = line.split()[:4]
    start, end = (int(word, 16) for word in span.split('-'))
    if device == '00:00' and 'p' in protection and '[v' not in line:
        vector = struct.pack('QQ', start, end - start)
        libc.syscall(PROCESS_MADVISE, process, vector, 1, MADV_PAGEOUT, 0)
";

fn swapped(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    node1.run_ok(
        "modprobe zram && echo 128M >/sys/block/zram0/disksize && mkswap /dev/zram0 && swapon /dev/zram0",
    )?;
    let workload = Workload::start(node1, "anon_memory large=16")?;
    let pid = workload.pid;
    // Stopped, so that it does not fetch its memory back before it is frozen.
    node1.run_ok(&format!("kill -STOP {pid}"))?;
    node1.wait_until(10, &format!("grep -q '^State:.T' /proc/{pid}/status"))?;
    node1
        .command(["python3", "-c", PAGE_OUT, &pid.to_string()])
        .output_ok()?;
    let swapped: u64 = node1
        .run_ok(&format!(
            "awk '/^VmSwap:/ {{ print $2 }}' /proc/{pid}/status"
        ))?
        .parse()?;
    ensure!(swapped > 12 * 1024, "only {swapped} KiB are swapped out");
    migrate(cluster, &agents, &workload, 0, 1)?;
    node2.run_ok(&format!("kill -CONT {pid}"))?;
    workload.wait_for_beat(node2)?;
    workload.finish(node2)?;
    node1.run_ok("swapoff /dev/zram0 && modprobe -r zram")?;
    Ok(())
}

/// Moves a program that uses huge pages. Neither host has more than it needs, and what has left gives them back.
fn huge_pages(
    cluster: &Cluster,
    kilobytes: u32,
    count: u32,
    command: &str,
    stations: &[usize],
) -> Result<()> {
    for node in [0, 1] {
        set_huge_pages(cluster.guest(node), kilobytes, count)?;
    }
    travel(cluster, command, stations)?;
    let free = format!("/sys/kernel/mm/hugepages/hugepages-{kilobytes}kB/free_hugepages");
    for node in [0, 1] {
        let guest = cluster.guest(node);
        guest.wait_until(10, &format!("grep -qx {count} {free}"))?;
        set_huge_pages(guest, kilobytes, 0)?;
    }
    Ok(())
}

/// As `numactl --interleave=all`.
const INTERLEAVED: &str = "python3 -c 'import ctypes, os, signal
assert ctypes.CDLL(None).syscall(238, 3, ctypes.byref(ctypes.c_long(3)), 64) == 0
print(\"READY\", os.getpid(), flush=True); signal.pause()' LOG";

/// The third guest has one node only.
fn two_nodes(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    let workload = Workload::start(node1, "numa_policies two=1")?;
    let output = agents.pmigctl(0, &format!("migrate --json {} node3", workload.pid))?;
    let all = format!("{}{}", output.text(), output.errors());
    ensure!(
        output.code == Some(exit::NOT_MOVABLE) && all.contains("\"numa-node-missing\""),
        "numa-node-missing is not named\n{output}"
    );
    workload.wait_for_beat(node1)?;
    for (from, to) in [(0, 1), (1, 0)] {
        migrate(cluster, &agents, &workload, from, to)?;
        workload.wait_for_beat(cluster.guest(to))?;
    }
    workload.finish(node1)?;
    let workload = Workload::launch(node1, "interleaved", INTERLEAVED)?;
    let policy = format!(
        "awk '/stack/ {{ print $2 }}' /proc/{}/numa_maps",
        workload.pid
    );
    for (from, to, expected) in [(0, 2, "interleave=static:0"), (2, 1, "interleave:0-1")] {
        agents.migrate(from, workload.pid, to)?;
        let found = cluster.guest(to).run_ok(&policy)?;
        ensure!(found.trim() == expected, "{found} and not {expected}");
    }
    cluster.guest(1).run_ok(&format!("kill {}", workload.pid))?;
    // One that names the first node only can be moved there.
    travel_with(cluster, &agents, "numa_policies", &[2, 1])
}

/// Sets aside as many huge pages of a size as there shall be. Memory in one piece may have to be made first, and who is just
/// ending gives pages back late.
pub(crate) fn set_huge_pages(guest: &Guest, kilobytes: u32, count: u32) -> Result<()> {
    let pool = format!("/sys/kernel/mm/hugepages/hugepages-{kilobytes}kB/nr_hugepages");
    let make = "{ echo 1 >/proc/sys/vm/drop_caches; echo 1 >/proc/sys/vm/compact_memory; false; }";
    guest.wait_until(
        20,
        &format!("echo {count} >{pool}; grep -qx {count} {pool} || {make}"),
    )
}
