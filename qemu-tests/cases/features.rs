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
        "anonymous_memory_moves: heap, stack and mappings of every protection",
        "anon_memory large=8",
    ),
    (
        "vdso_keeps_its_address: the vdso answers at its address",
        "vdso_and_auxv pause=150",
    ),
    ("private_mappings_keep_written_pages: pages copied on write", "private_mapping"),
    (
        "shared_mappings_keep_dirty_pages: dirty pages of a shared file",
        "shared_mapping anonymous=0",
    ),
    (
        "shared_anonymous_memory_moves: shared memory that nobody else has",
        "shared_mapping file=0",
    ),
    (
        "memfds_keep_seals_and_holes: memory files with seals, holes, several views",
        "memfd_seals",
    ),
    (
        "guard_regions_move: guard regions in memory of every kind",
        "guard_regions",
    ),
    (
        "protection_keys_move: protection keys, each thread's rights, memory that can only be executed",
        "protection_keys",
    ),
    ("numa_policies_move: NUMA policies of threads and mappings", "numa_policies"),
    (
        "mm_settings_move: barriers, huge pages, merging, no writable code, sealed memory",
        "mm_settings",
    ),
    (
        "threads_lose_no_work: 64 threads with mutexes, conditions, a barrier, a semaphore",
        "worker_threads",
    ),
    (
        "signal_state_moves: actions, masks, alternate stacks, queued signals with their values",
        "signal_state pause=150",
    ),
    (
        "timers_lose_no_expiration: interval timers and POSIX timers count every expiration",
        "interval_timers",
    ),
    (
        "cpu_timers_keep_counting: timers of CPU time, limits and sleeps count what the program uses",
        "cpu_timers",
    ),
    ("clocks_stay_continuous: no clock goes back or jumps", "steady_clocks"),
    ("start_and_cpu_times_move: start times and what was used go on", "process_times"),
    ("registers_move: all that the CPU has", "cpu_registers"),
    (
        "ldt_segments_move: segments of a process and of its threads",
        "ldt_segments",
    ),
    (
        "cpu_controls_move: threads without the TSC or CPUID, or that speculate less",
        "cpu_controls",
    ),
    (
        "rseq_stays_registered: restartable sequences stay registered",
        "rseq_counters",
    ),
    (
        "robust_lists_move: robust mutexes, and the end of threads",
        "robust_mutexes",
    ),
    (
        "threads_keep_their_scheduling: classes, priorities, nice values",
        "sched_policies",
    ),
    (
        "threads_keep_affinity_and_ioprio: CPUs, priorities for input and output, timer slack",
        "cpu_affinity",
    ),
    (
        "credentials_move: another user, groups, capabilities, secure bits, limits",
        "process_creds pause=150",
    ),
    (
        "threads_keep_their_credentials: each thread its own user, groups and capabilities",
        "thread_creds",
    ),
    (
        "process_attributes_move: umask, directory, names, personality, filters, scores",
        "process_attrs pause=150",
    ),
    (
        "seccomp_filters_move: filters of one thread and of many, with every action",
        "seccomp_filters pause=150",
    ),
    ("strict_seccomp_moves: a thread in strict mode", "seccomp_strict"),
    (
        "open_files_keep_their_state: positions, flags, shared descriptions, a directory half-way",
        "regular_files",
    ),
    ("memory_devices_stay_open: null, zero, full, random", "memory_devices"),
    (
        "pipes_keep_their_bytes: bytes in full and large pipes, numbers in flow",
        "pipe_buffers",
    ),
    ("fifos_keep_their_bytes: bytes in a named pipe", "pipe_buffers fifo=1"),
    (
        "event_fds_lose_no_event: eventfds, signalfds, timerfds, epoll sets in every mode",
        "event_fds",
    ),
    ("path_descriptors_move: places in the file system (O_PATH)", "path_fds"),
    (
        "procfs_files_stay_open: files of procfs and sysfs that stay open",
        "procfs_files",
    ),
    (
        "pidfds_keep_their_targets: handles on processes and threads, alive, ended and gone",
        "process_fds",
    ),
    (
        "file_locks_stay_held: locks of the process, of open files, of whole files",
        "file_locks",
    ),
    ("sigio_owners_and_leases_move: whom files signal, and leases", "sigio_owners"),
    (
        "netlink_sockets_move: who asks the kernel, and hears of addresses and devices, asks and hears that of the other host",
        "netlink_sockets",
    ),
    (
        "packet_sockets_move: packet sockets with a filter, with more packets than their own, and such that share them",
        "packet_sockets",
    ),
];

/// The same for the thorough tier: programs of the first list with other arguments, and slow ones.
const VARIANTS: &[(&str, &str)] = &[
    (
        "anonymous_memory_moves: the same with 64 MiB",
        "anon_memory",
    ),
    (
        "sparse_memory_moves: few pages in 64 GiB, holes, zero pages",
        "sparse_memory size=256",
    ),
    (
        "advised_only_thp_moves: huge pages where they were asked for",
        "mm_settings advised=1",
    ),
    (
        "avx_state_moves: up to YMM registers",
        "cpu_registers isa=avx",
    ),
    (
        "sse_state_moves: up to XMM registers",
        "cpu_registers isa=sse",
    ),
    (
        "pi_mutexes_keep_their_waiters: a held mutex with waiters",
        "robust_mutexes pi=1",
    ),
    (
        "root_regains_no_capability: root with few capabilities",
        "process_creds keep_root=1 pause=150",
    ),
    (
        "credentials_move_without_no_new_privs: the same without no_new_privs",
        "process_creds nnp=0 pause=150",
    ),
    (
        "chroot_moves: another root directory",
        "process_attrs chroot=/shared pause=150",
    ),
    (
        "seccomp_keeps_logging: what filters want to be logged is logged",
        "seccomp_filters log=1 nnp=0 pause=150",
    ),
    (
        "strict_seccomp_leader_moves: the first thread in strict mode",
        "seccomp_strict leader=1",
    ),
    (
        "half_closed_pipes_move: the other end closed",
        "pipe_buffers one_end=1",
    ),
    (
        "pipes_keep_packet_boundaries: packets stay packets",
        "pipe_buffers packets=1",
    ),
    (
        "procfs_files_stay_open: the same as an ordinary user, who sees less",
        "procfs_files user=1000",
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
            "tun_device_moves: a network device whose packets a program reads and writes, with its addresses and routes",
            |cluster| {
                prepare_tuns(cluster)?;
                travel(cluster, "tun_device.py", &[1, 0])?;
                aborted_late(cluster, "tun_device.py")
            },
        ).thorough(),
        Case::new(
            "private_and_persistent_tun_devices_move: such devices in a network of the program's own, and such that stay when it ends",
            own_tuns,
        )
        .timeout(180).thorough(),
        Case::new(
            "syscall_user_dispatch_moves: threads that intercept their own system calls, there and back, and where nobody may",
            intercepting,
        )
        .timeout(180).thorough(),
        Case::new(
            "speculation_controls_move: ways to speculate less, there and back, and a host without them",
            unsafe_destination,
        )
        .cpu([SAFER, SAFER, "max"])
        .guests(3)
        .timeout(180).thorough(),
        Case::new(
            "a_thousand_threads_move: a thousand threads asleep and in futexes",
            |cluster| move_and_check(cluster, "many_threads"),
        )
        .timeout(180).thorough(),
        Case::new(
            "zombie_leaders_move: processes whose first thread has ended while others run, there and back",
            |cluster| {
                travel(cluster, "zombie_leader", &[1, 0])?;
                travel(cluster, "zombie_leader exit=3", &[1])
            },
        )
        .timeout(180).shares_agents(),
        Case::new(
            "zombie_leaders_move: such processes go on when the migration is aborted, and move with the next one",
            |cluster| aborted_late(cluster, "zombie_leader"),
        )
        .timeout(180).thorough(),
        Case::new(
            "tree_keeps_its_relations: parents, sessions, groups, orphans, ended children, shared memory, files, tables",
            |cluster| move_and_check(cluster, "process_tree"),
        )
        .timeout(120).shares_agents(),
        Case::new(
            "threads_keep_unshared_tables: threads with descriptors and directories of their own, there and back",
            |cluster| travel(cluster, "unshared_tables", &[1, 0, 1]),
        )
        .timeout(180).thorough(),
        Case::new(
            "clone_sharing_is_kept: threads and processes that share any of what clone and unshare give and part, there and back",
            |cluster| travel(cluster, "clone_sharing", &[1, 0, 1]),
        )
        .timeout(180).thorough(),
        Case::new(
            "session_outlives_its_subreaper: who leads a session has left whoever adopted from it, there and back",
            |cluster| travel(cluster, "child_subreaper", &[1, 0, 1]),
        )
        .timeout(180).thorough(),
        Case::new(
            "tree_of_a_hundred_moves: the same with a hundred processes more",
            |cluster| move_and_check(cluster, "process_tree workers=100 quiet=1"),
        )
        .timeout(240)
        .thorough(),
        Case::new(
            "round_trip_tree: a tree back where it came from, and there again",
            |cluster| travel(cluster, "process_tree", &[1, 0, 1]),
        )
        .timeout(180).thorough(),
        Case::new(
            "random_trees_move: random trees of processes, or the one of PMIG_SEED",
            generated,
        )
        .timeout(900).thorough(),
        Case::new(
            "apparmor_confinement_moves: what profiles, hats, stacks forbid stays forbidden, and what they allow works, there and back",
            confined,
        )
        .timeout(180).thorough(),
        Case::new(
            "apparmor_confined_tree_moves: processes, and sockets with files on their way, under a profile, there and back",
            |cluster| {
                load_profiles(cluster)?;
                travel(cluster, "process_tree profile=pmig-test", &[1, 0])?;
                travel(cluster, "unix_sockets profile=pmig-test", &[1, 0])
            },
        )
        .timeout(240).thorough(),
        Case::new(
            "deleted_files_move: files without a name, on each host's own disk",
            |cluster| move_and_check(cluster, "deleted_files at=/root"),
        )
        .timeout(180).thorough(),
        Case::new(
            "deleted_files_move_on_shared_storage: the same on a file system that both hosts have",
            |cluster| move_and_check(cluster, "deleted_files megabytes=4 sparse=1"),
        )
        .timeout(180).shares_agents(),
        Case::new(
            "round_trip_ghost_files: memory files, deleted files and named pipes",
            |cluster| {
                travel(cluster, "memfd_seals", &[1, 0])?;
                travel(cluster, "pipe_buffers fifo=1", &[1, 0])?;
                travel(cluster, "deleted_files at=/dev/shm megabytes=4 sparse=1", &[1, 0])
            },
        )
        .timeout(240).thorough(),
        Case::new(
            "ptys_move: pseudo terminals, what waits in them, sessions that they control, there and back",
            |cluster| travel(cluster, "pty_pairs", &[1, 0]),
        )
        .timeout(180).shares_agents(),
        Case::new(
            "ptys_move: terminals whose numbers are taken on the destination keep them",
            taken_terminals,
        )
        .timeout(180).thorough(),
        Case::new(
            "interactive_bash_moves: an interactive bash with job control, there and back",
            |cluster| travel(cluster, "interactive_bash.py", &[1, 0]),
        )
        .timeout(180).thorough(),
        Case::new(
            "unix_sockets_keep_their_queues: unix sockets with messages, files and credentials on their way, names, settings, calls that wait",
            |cluster| travel(cluster, "unix_sockets", &[1, 0]),
        )
        .timeout(120).shares_agents(),
        Case::new(
            "unix_sockets_keep_their_paths: unix sockets that are found by their paths, there and back",
            |cluster| {
                travel(cluster, "unix_paths", &[1, 0])?;
                travel(cluster, "unix_paths base=/run closed=1", &[1, 0])
            },
        )
        .timeout(120).thorough(),
        Case::new(
            "inotify_keeps_its_watches: watches of files and directories, under their numbers, there and back",
            |cluster| watches(cluster, "inotify_watches"),
        ).shares_agents(),
        Case::new(
            "fanotify_keeps_its_marks: marks of files and directories, there and back; what else fanotify can do is refused by name",
            |cluster| {
                by_name(cluster, Some("fanotify"))?;
                watches(cluster, "fanotify_marks")
            },
        )
        .timeout(180).thorough(),
        Case::new(
            "stopped_process_stays_stopped: what is stopped stays stopped until it is continued",
            stopped,
        ).shares_agents(),
        Case::new(
            "stopped_children_keep_their_wait_status: stopped children whose parent has seen it or has not, and continued ones",
            |cluster| travel(cluster, "stopped_jobs", &[1, 0]),
        ).shares_agents(),
        Case::new(
            "round_trip_process: back where it came from, and there again",
            |cluster| travel(cluster, "anon_memory large=16", &[1, 0, 1, 0]),
        )
        .timeout(120).thorough(),
        Case::new(
            "round_trip_threads: the same with 64 threads",
            |cluster| travel(cluster, "worker_threads", &[1, 0, 1, 0]),
        )
        .timeout(120)
        .thorough(),
        Case::new(
            "round_trip_signals: the same with queued signals and timers",
            |cluster| {
                travel(cluster, "signal_state", &[1, 0])?;
                travel(cluster, "interval_timers", &[1, 0])?;
                travel(cluster, "cpu_timers", &[1, 0])?;
                travel(cluster, "process_times", &[1, 0])
            },
        )
        .thorough(),
        Case::new(
            "round_trip_seccomp: the same with filters and strict mode",
            |cluster| {
                travel(cluster, "seccomp_filters", &[1, 0])?;
                travel(cluster, "seccomp_strict", &[1, 0])
            },
        )
        .timeout(120)
        .thorough(),
        Case::new(
            "round_trip_files: the same with files, pipes and events",
            |cluster| {
                travel(cluster, "regular_files", &[1, 0])?;
                travel(cluster, "pipe_buffers", &[1, 0])?;
                travel(cluster, "event_fds", &[1, 0])?;
                travel(cluster, "path_fds", &[1, 0])?;
                travel(cluster, "mount_namespace", &[1, 0])?;
                travel(cluster, "procfs_files", &[1, 0])?;
                travel(cluster, "process_fds", &[1, 0])?;
                travel(cluster, "file_locks", &[1, 0])?;
                travel(cluster, "sigio_owners", &[1, 0])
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
                    "replay a seed with PMIG_SEED=N target/pmig/qemu-tests random_trees_move; {command}"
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
    let workload = Workload::start(node1, "apparmor_labels")?;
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
        travel_with(
            cluster,
            &agents,
            &format!("tun_device.py {options}"),
            &[1, 0],
        )
        .context(options)?;
    }
    let node1 = cluster.guest(0);
    node1.run_ok(MAKE)?;
    let workload = Workload::start(node1, "tun_device.py kept=1")?;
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
    let workload = Workload::start(node1, "stopped_process continued=1")?;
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
    travel(cluster, "user_dispatch", &[1, 0])?;
    let agents = agents(cluster)?;
    let workload = Workload::start(cluster.guest(0), "user_dispatch")?;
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
    let workload = Workload::start(cluster.guest(0), "cpu_controls speculation=1")?;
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
    let workload = Workload::start(cluster.guest(0), "pty_pairs")?;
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
