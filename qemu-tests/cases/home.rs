// SPDX-License-Identifier: GPL-2.0

//! Processes with ties to their home node. A script on the first host is the user, the parent and the peers; it asks the
//! harness for migrations and faults (`workloads/home_harness.py`).

use anyhow::Result;
use qemu_tests::extent::rounds;
use qemu_tests::scenario;
use qemu_tests::Case;
use qemu_tests::Cluster;
use qemu_tests::Need;

use crate::cases::workload::agents;

/// Debian's programs: a name, what moves, and the script.
const PROGRAM_TOURS: [(&str, &str, &str); 7] = [
    (
        "login",
        "vim or top in an ssh login",
        "home_programs.py login",
    ),
    (
        "redis",
        "redis-cli in a transaction",
        "home_programs.py redis",
    ),
    (
        "postgres",
        "psql with a temporary table",
        "home_programs.py postgres",
    ),
    ("xz", "xz behind tar", "home_programs.py xz"),
    ("mpi", "mpirun with two ranks", "home_programs.py mpi"),
    ("xterm", "xterm on Xvfb", "home_programs.py xterm"),
    ("make", "one compiler of make -j4", "home_programs.py make"),
];

pub(crate) fn case(name: &str, script: &str) -> Case {
    let script = script.to_owned();
    Case::new(name, move |cluster: &Cluster| play(cluster, &script)).timeout(240)
}

pub(crate) fn cases() -> Vec<Case> {
    let mut all = vec![
        case(
            "home_job_control: a job of an interactive shell keeps its terminal and job control, over two more hosts and back",
            "home_terminal.py job",
        )
        .guests(3),
        case(
            "home_background: jobs in the background and under nohup move, and the shell controls them",
            "home_terminal.py background",
        )
        .shares_agents(),
        case("home_prebuilt: a job whose vessel is built before the freeze has its terminal", "home_terminal.py prebuilt"),
        case(
            "home_early_proxy: a proxy that starts before the freeze ends with its agent, and suits a PID namespace",
            "home_parent.py early-proxy",
        ),
        case("home_screens: vim and top move and go on drawing", "home_terminal.py screens").shares_agents(),
        case(
            "home_attach: a terminal whose ties are severed stays open, and its user attaches to it",
            "home_terminal.py attach",
        )
        .shares_agents(),
        case(
            "home_pipelines: the parts of a pipeline move, and no byte is lost or doubled",
            "home_streams.py pipelines",
        )
        .shares_agents(),
        case("home_direct_link: the data of a busy relay bypasses the agents, and outlives them and its connection", "home_streams.py direct"),
case("home_exit_status: a parent gets the real exit status, and a supervisor starts no second copy",
            "home_parent.py waits",
        )
        .shares_agents(),
        case(
            "home_signals: signals reach the process through a small deputy with the user's rights",
            "home_parent.py signals",
        ),
        case(
            "home_connections: connections of each kind go on with the same addresses, and end as they would",
            "home_streams.py sockets",
        )
        .shares_agents(),
        case(
            "home_listeners: listeners on wildcard and loopback addresses serve the clients of both hosts",
            "home_streams.py listeners",
        )
        .shares_agents(),
        case(
            "home_passing: pipes and sockets that are passed over a relayed socket are relayed, and other files truncate",
            "home_streams.py passing",
        )
        .shares_agents(),
        case(
            "home_return: a process takes its deputy's place and files with all that was in transit, and failures leave the deputy",
            "home_return.py place",
        )
        // Unoptimized and emulated, the deputy needs longer for the data in transit than the agent waits for it.
        .needs(Need::Optimized),
        case(
            "home_return_jobs: a stopped job and a shell come home into their process groups, unless a PID is in use",
            "home_return.py jobs",
        )
        .shares_agents(),
        case(
            "home_files_stay_whole: a job finds its inputs at home, and its results and database stay whole over two hosts and back",
            "home_files.py jobs",
        )
        .guests(3),
        case(
            "home_files_calls: system calls act on the home node's directory with the user's rights",
            "home_files.py calls",
        )
        .shares_agents(),
        case(
            "home_files_locks: locks exclude the processes at home, and are held across migrations",
                        "home_files.py locks",
        )
        .guests(3),
        case("home_files_shm: /dev/shm is the home node's, and Python's multiprocessing works in it", "home_files.py shm").guests(3),
        case("home_files_ahead: files that were opened ahead are read, written, locked and unlinked before the freeze", "home_files.py ahead"),
        case(
            "served_sqlite_wal_excludes_the_home_node: a database that is opened away keeps its rows over two more moves",
            "home_files.py wal",
        )
        .guests(3),
        case("visitor_stays_visible: ps and pkill at home find the children of a script, on a third host too", "home_view.py visible").guests(3),
        case("leases_are_recalled: a cached file or directory opens without a request, and the next open sees each change at home", "home_leases.py changes"),
        case("killed_visitor_frees_its_locks: also while its host is unreachable", "home_view.py killed"),
        case(
            "visitor_sees_its_home_node: its files, programs, services and processes, and its listeners are reached from there",
            "home_view.py day",
        )
        .shares_agents(),
        case("visitor_of_a_user_sees_its_home_node: the same if he migrates it himself", "home_view.py day 1").shares_agents(),
        case(
            "visitor_moves_on: it keeps its view, its seccomp filter and a log of root on a third host, and is checkpointed",
            "home_view.py onward",
        )
        .guests(3),
        case("visitor_needs_no_packages: numpy in a virtualenv, make -j4 and R come from home", "home_view.py bare").timeout(600),
        case(
            "visitor_waits_through_a_reboot: a job that drain --temporary has sent away ends right after 20 faults and a recall",
            "home_view.py reboot",
        )
        .spoils()
        .timeout(900),
        case(
            "visitor_waits_after_a_crash: its paths do not become the destination's when its file server is killed",
            "home_view.py crash",
        ),
        case(
            "emigrant_keeps_its_working_directory: a drain and --home=never refuse it otherwise", "home_view.py emigrants").shares_agents(),
        case(
            "survey_survives_fd_reuse: a file is not given the attributes of the socket that takes its number",
            "fd_reuse.py survey",
        )
        .shares_agents(),
        case(
            "home_files_faults: served files outlive both agents, and without the home node paths fail",
            "home_files.py faults",
        ),
        case(
            "home_files_away: a job waits for its unreachable home node, and does not get the destination's files once it is severed",
            "home_files.py away",
        )
        .thorough(),
        case(
            "lost_write_is_reported_at_home: a delayed write fails after its job was severed",
            "home_files.py lost",
        ),
        case(
            "home_shutdown: the signal of a shutdown without systemd does not reach the process, whatever its limits",
            "home_parent.py shutdown",
        ),
        case(
            "home_refusals: what would keep a relay from working is refused, and the process goes on",
            "home_streams.py refusals",
        ),
        case(
            "home_faults: a relay outlives both agents and the link, and so does the deputy",
            "home_streams.py faults 8 4",
        ),
        case(
            "home_own_terminal: the hang-up of the pty that a process leaves behind does not reach it",
            "home_failures.py own-terminal",
        ),
        case(
            "home_large_messages: messages as large as a raised send buffer arrive both ways, or their loss is reported",
            "home_failures.py large-messages",
        ),
        case(
            "home_relay_failures: a deputy or proxy that fails is reported on both hosts, and its process goes on",
            "home_failures.py ends",
        ),
        case(
            "home_ptrace_scope: relays go on under new agents that may not use pidfd_getfd",
            "home_failures.py ptrace-scope",
        )
        .spoils(),
        case(
            "home_commit: an agent that dies around the commit leaves one process with its ties",
            "home_parent.py commits",
        )
        .thorough()
        .timeout(600),
        Case::new(
            "home_faults_long: 1 GiB through each kind of relay with 20 faults has the same checksum",
            |cluster| play(cluster, &format!("home_streams.py faults {} {}", rounds(1024), rounds(20))),
        )
        .thorough()
        .timeout(3600),
    ];
    let tour = |(name, what, script)| {
        let name = format!(
            "home_programs_{name}: {what} moves, moves to a third host, comes back and ends right"
        );
        case(&name, script).guests(3).thorough().timeout(600)
    };
    all.extend(PROGRAM_TOURS.map(tour));
    all
}

/// Runs a script and carries out its requests.
pub(crate) fn play(cluster: &Cluster, script: &str) -> Result<()> {
    scenario::play(cluster, &agents(cluster)?, script).map(drop)
}
