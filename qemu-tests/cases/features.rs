// SPDX-License-Identifier: GPL-2.0

//! One test for each feature: a program that uses it moves and finds everything as it was.

use std::time::Duration;

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::extent::rounds;
use qemu_tests::Case;
use qemu_tests::Cluster;

use crate::cases::faults::with_fault;
use crate::cases::faults::without_fault;
use crate::cases::refusals::by_name;
use crate::cases::refusals::refuses;
use crate::cases::refusals::refuses_to;
use crate::cases::workload::agents;
use crate::cases::workload::migrate;
use crate::cases::workload::move_and_check;

use crate::cases::workload::travel;
use crate::cases::workload::travel_with;
use crate::cases::workload::Workload;

/// Name, program with its arguments.
pub(crate) const MOVES: &[(&str, &str)] = &[
    (
        "m1_anonymous_memory: heap, stack and mappings of every protection",
        "m1_anonymous_memory large=8",
    ),
    (
        "m1_vdso_and_auxv: the vdso answers at its address",
        "m1_vdso_and_auxv pause=150",
    ),
    ("m2_private_file: pages copied on write", "m2_private_file"),
    (
        "m3_shared_file: dirty pages of a shared file",
        "m3_shared_file anonymous=0",
    ),
    (
        "m4_shared_anonymous_alone: shared memory that nobody else has",
        "m3_shared_file file=0",
    ),
    (
        "m6_memfd: memory files with seals, holes, several views",
        "m6_memfd",
    ),
    (
        "m9_guards: guard regions in memory of every kind",
        "m9_guards",
    ),
    (
        "m9_keys: protection keys, each thread's rights, memory that can only be executed",
        "m9_keys",
    ),
    ("m9_numa: NUMA policies of threads and mappings", "m9_numa"),
    (
        "m9_settings: barriers, huge pages, merging, no writable code, sealed memory",
        "m9_settings",
    ),
    (
        "t1_threads: 64 threads with mutexes, conditions, a barrier, a semaphore",
        "t1_threads",
    ),
    (
        "t4_signals: actions, masks, alternate stacks, queued signals with their values",
        "t4_signals pause=150",
    ),
    (
        "t6_timers: interval timers and POSIX timers count every expiration",
        "t6_timers",
    ),
    (
        "t6_cpu_timers: timers of CPU time, limits and sleeps count what the program uses",
        "t6_cpu_timers",
    ),
    ("t7_clocks: no clock goes back or jumps", "t7_clocks"),
    ("t8_times: start times and what was used go on", "t8_times"),
    ("t9_registers: all that the CPU has", "t9_registers"),
    (
        "t9_segments: segments of a process and of its threads",
        "t9_segments",
    ),
    (
        "t9_settings: threads without the TSC or CPUID, or that speculate less",
        "t9_settings",
    ),
    (
        "t12_rseq: restartable sequences stay registered",
        "t12_rseq",
    ),
    (
        "t13_robust: robust mutexes, and the end of threads",
        "t13_robust",
    ),
    (
        "t15_scheduling: classes, priorities, nice values",
        "t15_scheduling",
    ),
    (
        "t16_placement: CPUs, priorities for input and output, timer slack",
        "t16_placement",
    ),
    (
        "t17_credentials: another user, groups, capabilities, secure bits, limits",
        "t17_credentials pause=150",
    ),
    (
        "t17_threads: each thread its own user, groups and capabilities",
        "t17_threads",
    ),
    (
        "t17_environment: umask, directory, names, personality, filters, scores",
        "t17_environment pause=150",
    ),
    (
        "t18_seccomp: filters of one thread and of many, with every action",
        "t18_seccomp pause=150",
    ),
    ("t18_strict: a thread in strict mode", "t18_strict"),
    (
        "f1_files: positions, flags, shared descriptions, a directory half-way",
        "f1_files",
    ),
    ("f1_devices: null, zero, full, random", "f1_devices"),
    (
        "f4_pipes: bytes in full and large pipes, numbers in flow",
        "f4_pipes",
    ),
    ("f4_named_pipe: bytes in a named pipe", "f4_pipes fifo=1"),
    (
        "f13_events: eventfds, signalfds, timerfds, epoll sets in every mode",
        "f13_events",
    ),
    ("f1_paths: places in the file system (O_PATH)", "f1_paths"),
    (
        "f1_kernel_files: files of procfs and sysfs that stay open",
        "f1_kernel_files",
    ),
    (
        "f14_pidfd: handles on processes and threads, alive, ended and gone",
        "f14_pidfd",
    ),
    (
        "f17_locks: locks of the process, of open files, of whole files",
        "f17_locks",
    ),
    ("f1_owners: whom files signal, and leases", "f1_owners"),
    (
        "f12_netlink: who asks the kernel, and hears of addresses and devices, asks and hears that of the other host",
        "f12_netlink",
    ),
    (
        "f12_packet: packet sockets with a filter, with more packets than their own, and such that share them",
        "f12_packet",
    ),
];

/// The same for the thorough tier: programs of the first list with other arguments, and slow ones.
const VARIANTS: &[(&str, &str)] = &[
    (
        "m1_anonymous_memory: the same with 64 MiB",
        "m1_anonymous_memory",
    ),
    (
        "m1_sparse_memory: few pages in 64 GiB, holes, zero pages",
        "m1_sparse_memory size=256",
    ),
    (
        "m9_settings_advised: huge pages where they were asked for",
        "m9_settings advised=1",
    ),
    (
        "t9_registers_avx: up to YMM registers",
        "t9_registers isa=avx",
    ),
    (
        "t9_registers_sse: up to XMM registers",
        "t9_registers isa=sse",
    ),
    (
        "t13_priority_inheritance: a held mutex with waiters",
        "t13_robust pi=1",
    ),
    (
        "t17_capabilities_of_root: root with few capabilities",
        "t17_credentials keep_root=1 pause=150",
    ),
    (
        "t17_credentials_without_nnp: the same without no_new_privs",
        "t17_credentials nnp=0 pause=150",
    ),
    (
        "t17_chroot: another root directory",
        "t17_environment chroot=/shared pause=150",
    ),
    (
        "t18_seccomp_log: what filters want to be logged is logged",
        "t18_seccomp log=1 nnp=0 pause=150",
    ),
    (
        "t18_strict_leader: the first thread in strict mode",
        "t18_strict leader=1",
    ),
    (
        "f4_pipes_with_one_end: the other end closed",
        "f4_pipes one_end=1",
    ),
    (
        "f4_pipes_in_packet_mode: packets stay packets",
        "f4_pipes packets=1",
    ),
    (
        "f1_kernel_files: the same as an ordinary user, who sees less",
        "f1_kernel_files user=1000",
    ),
];

/// A CPU that the kernel can keep from bypassing stores (`bsp_init_amd()`, arch/x86/kernel/cpu/amd.c); usual guests have none.
const SAFER: &str = "max,family=22,model=48";

pub(crate) fn cases() -> Vec<Case> {
    let moves = |&(name, command): &(&str, &'static str)| {
        Case::new(name, move |cluster| move_and_check(cluster, command)).shares_agents()
    };
    let mut cases: Vec<Case> = MOVES
        .iter()
        .map(moves)
        .chain(VARIANTS.iter().map(moves).map(Case::thorough))
        .collect();
    cases.extend([
        Case::new(
            "f12_tun: a network device whose packets a program reads and writes, with its addresses and routes",
            |cluster| {
                prepare_tuns(cluster)?;
                travel(cluster, "f12_tun.py", &[1, 0])?;
                aborted_late(cluster, "f12_tun.py")
            },
        ).thorough(),
        Case::new(
            "f12_tun_own: such devices in a network of the program's own, and such that stay when it ends",
            own_tuns,
        )
        .timeout(180).thorough(),
        Case::new(
            "t18_dispatch: threads that intercept their own system calls, there and back, and where nobody may",
            intercepting,
        )
        .timeout(180).thorough(),
        Case::new(
            "t9_settings_speculation: ways to speculate less, there and back, and a host without them",
            unsafe_destination,
        )
        .cpu([SAFER, SAFER, "max"])
        .guests(3)
        .timeout(180).thorough(),
        Case::new(
            "t1_thousand: a thousand threads asleep and in futexes",
            |cluster| move_and_check(cluster, "t1_thousand"),
        )
        .timeout(180).thorough(),
        Case::new(
            "t1_leaderless: processes whose first thread has ended while others run, there and back",
            |cluster| {
                travel(cluster, "t1_leaderless", &[1, 0])?;
                travel(cluster, "t1_leaderless exit=3", &[1])
            },
        )
        .timeout(180).shares_agents(),
        Case::new(
            "t1_leaderless: such processes go on when the migration is aborted, and move with the next one",
            |cluster| aborted_late(cluster, "t1_leaderless"),
        )
        .timeout(180).thorough(),
        Case::new(
            "t2_tree: parents, sessions, groups, orphans, ended children, shared memory, files, tables",
            |cluster| move_and_check(cluster, "t2_tree"),
        )
        .timeout(120).shares_agents(),
        Case::new(
            "t2_tables: threads with descriptors and directories of their own, there and back",
            |cluster| travel(cluster, "t2_tables", &[1, 0, 1]),
        )
        .timeout(180).thorough(),
        Case::new(
            "t2_sharing: threads and processes that share any of what clone and unshare give and part, there and back",
            |cluster| travel(cluster, "t2_sharing", &[1, 0, 1]),
        )
        .timeout(180).thorough(),
        Case::new(
            "t2_reaper: who leads a session has left whoever adopted from it, there and back",
            |cluster| travel(cluster, "t2_reaper", &[1, 0, 1]),
        )
        .timeout(180).thorough(),
        Case::new(
            "t2_tree_of_a_hundred: the same with a hundred processes more",
            |cluster| move_and_check(cluster, "t2_tree workers=100 quiet=1"),
        )
        .timeout(240)
        .thorough(),
        Case::new(
            "round_trip_tree: a tree back where it came from, and there again",
            |cluster| travel(cluster, "t2_tree", &[1, 0, 1]),
        )
        .timeout(180).thorough(),
        Case::new(
            "t2_generated: random trees of processes, or the one of PMIG_SEED",
            generated,
        )
        .timeout(900).thorough(),
        Case::new(
            "t17_apparmor: what profiles, hats, stacks forbid stays forbidden, and what they allow works, there and back",
            confined,
        )
        .timeout(180).thorough(),
        Case::new(
            "t17_apparmor_tree: processes, and sockets with files on their way, under a profile, there and back",
            |cluster| {
                load_profiles(cluster)?;
                travel(cluster, "t2_tree profile=pmig-test", &[1, 0])?;
                travel(cluster, "f6_unix profile=pmig-test", &[1, 0])
            },
        )
        .timeout(240).thorough(),
        Case::new(
            "f3_deleted: files without a name, on each host's own disk",
            |cluster| move_and_check(cluster, "f3_deleted at=/root"),
        )
        .timeout(180).thorough(),
        Case::new(
            "f3_deleted_on_shared_storage: the same on a file system that both hosts have",
            |cluster| move_and_check(cluster, "f3_deleted megabytes=4 sparse=1"),
        )
        .timeout(180).shares_agents(),
        Case::new(
            "round_trip_ghost_files: memory files, deleted files and named pipes",
            |cluster| {
                travel(cluster, "m6_memfd", &[1, 0])?;
                travel(cluster, "f4_pipes fifo=1", &[1, 0])?;
                travel(cluster, "f3_deleted at=/dev/shm megabytes=4 sparse=1", &[1, 0])
            },
        )
        .timeout(240).thorough(),
        Case::new(
            "f16_pty: pseudo terminals, what waits in them, sessions that they control, there and back",
            |cluster| travel(cluster, "f16_pty", &[1, 0]),
        )
        .timeout(180).shares_agents(),
        Case::new(
            "f16_pty: terminals whose numbers are taken on the destination keep them",
            taken_terminals,
        )
        .timeout(180).thorough(),
        Case::new(
            "f16_bash: an interactive bash with job control, there and back",
            |cluster| travel(cluster, "f16_bash.py", &[1, 0]),
        )
        .timeout(180).thorough(),
        Case::new(
            "f6_unix: unix sockets with messages, files and credentials on their way, names, settings, calls that wait",
            |cluster| travel(cluster, "f6_unix", &[1, 0]),
        )
        .timeout(120).shares_agents(),
        Case::new(
            "f6_paths: unix sockets that are found by their paths, there and back",
            |cluster| {
                travel(cluster, "f6_paths", &[1, 0])?;
                travel(cluster, "f6_paths base=/run closed=1", &[1, 0])
            },
        )
        .timeout(120).thorough(),
        Case::new(
            "f13_inotify: watches of files and directories, under their numbers, there and back",
            |cluster| watches(cluster, "f13_inotify"),
        ).shares_agents(),
        Case::new(
            "f15_fanotify: marks of files and directories, there and back; what else fanotify can do is refused by name",
            |cluster| {
                by_name(cluster, Some("fanotify"))?;
                watches(cluster, "f15_fanotify")
            },
        )
        .timeout(180).thorough(),
        Case::new(
            "t4_stopped: what is stopped stays stopped until it is continued",
            stopped,
        ).shares_agents(),
        Case::new(
            "t4_jobs: stopped children whose parent has seen it or has not, and continued ones",
            |cluster| travel(cluster, "t4_jobs", &[1, 0]),
        ).shares_agents(),
        Case::new(
            "round_trip_process: back where it came from, and there again",
            |cluster| travel(cluster, "m1_anonymous_memory large=16", &[1, 0, 1, 0]),
        )
        .timeout(120).thorough(),
        Case::new(
            "round_trip_threads: the same with 64 threads",
            |cluster| travel(cluster, "t1_threads", &[1, 0, 1, 0]),
        )
        .timeout(120)
        .thorough(),
        Case::new(
            "round_trip_signals: the same with queued signals and timers",
            |cluster| {
                travel(cluster, "t4_signals", &[1, 0])?;
                travel(cluster, "t6_timers", &[1, 0])?;
                travel(cluster, "t6_cpu_timers", &[1, 0])?;
                travel(cluster, "t8_times", &[1, 0])
            },
        )
        .thorough(),
        Case::new(
            "round_trip_seccomp: the same with filters and strict mode",
            |cluster| {
                travel(cluster, "t18_seccomp", &[1, 0])?;
                travel(cluster, "t18_strict", &[1, 0])
            },
        )
        .timeout(120)
        .thorough(),
        Case::new(
            "round_trip_files: the same with files, pipes and events",
            |cluster| {
                travel(cluster, "f1_files", &[1, 0])?;
                travel(cluster, "f4_pipes", &[1, 0])?;
                travel(cluster, "f13_events", &[1, 0])?;
                travel(cluster, "f1_paths", &[1, 0])?;
                travel(cluster, "t19_mounts", &[1, 0])?;
                travel(cluster, "f1_kernel_files", &[1, 0])?;
                travel(cluster, "f14_pidfd", &[1, 0])?;
                travel(cluster, "f17_locks", &[1, 0])?;
                travel(cluster, "f1_owners", &[1, 0])
            },
        )
        .timeout(120)
        .thorough(),
    ]);
    cases
}

/// Random trees, some at a time. What is wrong with one is told with its seed.
fn generated(cluster: &Cluster) -> Result<()> {
    const AT_A_TIME: u32 = 10;
    let (first, count) = match std::env::var("PMIG_SEED") {
        Ok(seed) => (seed.parse()?, 1),
        Err(_) => (1, rounds(500)),
    };
    let agents = agents(cluster)?;
    for first in (first..first + count).step_by(AT_A_TIME as usize) {
        let command = format!("generated first={first} count={}", count.min(AT_A_TIME));
        let workload = Workload::start(cluster.guest(0), &command)?;
        migrate(cluster, &agents, &workload, 0, 1)
            .and_then(|_| workload.finish(cluster.guest(1)))
            .with_context(|| {
                format!(
                    "replay a seed with PMIG_SEED=N target/pmig/qemu-tests t2_generated; {command}"
                )
            })?;
    }
    Ok(())
}

const POLICY: &str = "/pmig/workloads/apparmor_policy";

fn load_profiles(cluster: &Cluster) -> Result<()> {
    for guest in cluster.guests() {
        guest.run_ok(POLICY)?;
    }
    Ok(())
}

/// Threads under profiles of AppArmor. A profile with other rules on the destination is noted, and its rules are followed there.
fn confined(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    load_profiles(cluster)?;
    node2.run_ok(&format!("{POLICY} other-rules"))?;
    let workload = Workload::start(node1, "t17_apparmor")?;
    let noted = agents.pmigctl(
        0,
        &format!("migrate --json --dry-run {} node2", workload.pid),
    )?;
    ensure!(
        !noted.success() && noted.text().contains("\"apparmor-differs\""),
        "other rules are not refused\n{noted}"
    );
    node2.run_ok(POLICY)?;
    for (from, to) in [(0, 1), (1, 0)] {
        migrate(cluster, &agents, &workload, from, to)?;
        workload.wait_for_beat(cluster.guest(to))?;
    }
    workload.finish(node1)?;
    Ok(())
}

/// On a file system that finds files by their handles; the one that the guests share does not.
fn watches(cluster: &Cluster, program: &str) -> Result<()> {
    for guest in 0..2 {
        cluster.guest(guest).run_ok(
            "mkdir -p /run/watched && cd /run/watched && touch file once && ln -sf file link",
        )?;
    }
    travel(cluster, &format!("{program} base=/run/watched"), &[1, 0])
}

/// There is no udev that would make the file of a module that is not loaded.
fn prepare_tuns(cluster: &Cluster) -> Result<()> {
    let mut guests = cluster.guests().iter();
    guests.try_for_each(|guest| guest.run_ok("modprobe tun").map(drop))
}

fn own_tuns(cluster: &Cluster) -> Result<()> {
    /// The device of hosts that have one ready for the program, without an address of its own choice.
    const MAKE: &str = "ip tuntap add pmig-tun mode tun
echo 1 >/proc/sys/net/ipv6/conf/pmig-tun/addr_gen_mode
ip address add 198.51.100.1/30 dev pmig-tun
ip link set pmig-tun up
ip route add 203.0.113.0/24 via 198.51.100.2";
    prepare_tuns(cluster)?;
    let agents = agents(cluster)?;
    for options in ["own=1", "own=1 kept=1"] {
        travel_with(cluster, &agents, &format!("f12_tun.py {options}"), &[1, 0])
            .context(options)?;
    }
    let node1 = cluster.guest(0);
    node1.run_ok(MAKE)?;
    let workload = Workload::start(node1, "f12_tun.py kept=1")?;
    refuses(&agents, workload.pid, "interface-missing")?;
    cluster.guest(1).run_ok(MAKE)?;
    agents.migrate(0, workload.pid, 1)?;
    workload.finish(cluster.guest(1))?;
    Ok(())
}

/// The copies are ready by then, and have all that they need.
fn aborted_late(cluster: &Cluster, command: &str) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let workload = Workload::start(node1, command)?;
    with_fault(&agents, 1, "destination:rebuild:end:error")?;
    let output = agents.pmigctl(0, &format!("migrate --json {} node2", workload.pid))?;
    ensure!(!output.success(), "it was not aborted: {output}");
    workload.ensure_only_in(cluster, 0)?;
    workload.wait_for_beat(node1)?;
    without_fault(&agents, 1)?;
    migrate(cluster, &agents, &workload, 0, 1)?;
    workload.wait_for_beat(node2)?;
    workload.finish(node2)?;
    Ok(())
}

fn stopped(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let workload = Workload::start(node1, "t4_stopped continued=1")?;
    let pid = workload.pid;
    node1.run_ok(&format!("kill -STOP {pid}"))?;
    node1.wait_until(10, &format!("grep -q '^State:.T' /proc/{pid}/status"))?;
    let beat = workload.beat(node1)?;
    migrate(cluster, &agents, &workload, 0, 1)?;
    node2.wait_until(10, &format!("grep -q '^State:.T' /proc/{pid}/status"))?;
    std::thread::sleep(Duration::from_secs(1));
    ensure!(
        workload.beat(node2)? == beat,
        "it has run while it was stopped:\n{}",
        workload.text(node2)?
    );
    node2.run_ok(&format!("kill -CONT {pid}"))?;
    workload.wait_for_beat(node2)?;
    workload.finish(node2)?;
    Ok(())
}

fn intercepting(cluster: &Cluster) -> Result<()> {
    let node2 = cluster.guest(1);
    travel(cluster, "t18_dispatch", &[1, 0])?;
    let agents = agents(cluster)?;
    let workload = Workload::start(cluster.guest(0), "t18_dispatch")?;
    node2.run_ok("sysctl -q -w kernel.syscall_user_dispatch=0")?;
    let result = refuses(&agents, workload.pid, "syscall-user-dispatch");
    node2.run_ok("sysctl -q -w kernel.syscall_user_dispatch=1")?;
    result?;
    workload.finish(cluster.guest(0))?;
    Ok(())
}

/// The third guest cannot do what threads have asked for.
fn unsafe_destination(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let workload = Workload::start(cluster.guest(0), "t9_settings speculation=1")?;
    for (from, to) in [(0, 1), (1, 0)] {
        migrate(cluster, &agents, &workload, from, to)?;
        workload.wait_for_beat(cluster.guest(to))?;
    }
    let command = format!("migrate --json {} node3", workload.pid);
    refuses_to(&agents, &command, "cpu-settings")?;
    workload.wait_for_beat(cluster.guest(0))?;
    workload.finish(cluster.guest(0))?;
    Ok(())
}

/// The destination has terminals of the same numbers.
fn taken_terminals(cluster: &Cluster) -> Result<()> {
    const HOLD: &str = "import os, time; a = [os.openpty() for _ in range(9)]; time.sleep(600)";
    let node2 = cluster.guest(1);
    let holder = node2.start(&format!("python3 -c '{HOLD}'"), "/shared/holder.log")?;
    node2.wait_until(30, "test -e /dev/pts/8")?;
    let agents = agents(cluster)?;
    let workload = Workload::start(cluster.guest(0), "f16_pty")?;
    agents.migrate(0, workload.pid, 1)?;
    ensure!(
        workload.processes(cluster.guest(0))?.is_empty(),
        "it is still in node1"
    );
    workload.wait_for_beat(node2)?;
    workload.finish(node2)?;
    node2.run_ok(&format!("kill {holder}"))?;
    Ok(())
}
