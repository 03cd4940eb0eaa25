// SPDX-License-Identifier: GPL-2.0

//! What is not moved: told by name before anything is touched, and the process goes on.

use std::time::Duration;

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::agents::Agents;
use qemu_tests::agents::PORT;
use qemu_tests::extent::rounds;
use qemu_tests::Case;
use qemu_tests::Cluster;
use qemu_tests::Guest;

use crate::cases::memory::set_huge_pages;
use crate::cases::workload::agents;
use crate::cases::workload::migrate;
use crate::cases::workload::Unavailable;
use crate::cases::workload::Workload;
use crate::cases::workload::PROGRAMS;

/// Exit codes of `pmigctl`, as its help documents them.
pub(crate) mod exit {
    pub(crate) const USAGE: i32 = 2;
    pub(crate) const NO_SUCH_PROCESS: i32 = 3;
    pub(crate) const NOT_MOVABLE: i32 = 4;
    pub(crate) const PROTECTED: i32 = 5;
    pub(crate) const UNREACHABLE: i32 = 6;
    pub(crate) const PROTOCOL: i32 = 7;
    pub(crate) const PERMISSION: i32 = 9;
    pub(crate) const STILL_HERE: i32 = 10;
    pub(crate) const IN_DOUBT: i32 = 11;
    pub(crate) const STAYED: i32 = 12;
    pub(crate) const NO_AGENT: i32 = 13;
}

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "everything that cannot be moved yet is refused by name, and goes on",
            |cluster| by_name(cluster, None),
        )
        .timeout(480).thorough(),
        Case::new(
            "io_uring that is busy, shared or special is refused by name",
            |cluster| by_name(cluster, Some("io-uring")),
        ).thorough(),
        Case::new(
            "asynchronous I/O that waits, or is mapped in parts, is refused by name",
            |cluster| by_name(cluster, Some("aio")),
        ).thorough(),
        Case::new(
            "what may be over in a moment, and lasts, is refused by name when the program is frozen",
            |cluster| by_name(cluster, Some(ONLY_FROZEN)),
        ).thorough(),
        Case::new(
            "fleeting_obstacles_are_outwaited: what cannot be moved and is there for a moment keeps a program for no longer",
            moments,
        ).thorough(),
        Case::new("a traced process is refused by name", traced).thorough(),
        Case::new("bad input has its exit codes", bad_input),
        Case::new(
            "a peer of another version, or that speaks something else, is refused by name",
            strange_peers,
        ).thorough(),
        Case::new("explain names all obstacles of a process at once", several).shares_agents(),
        Case::new(
            "explain and a dry run find nothing against a movable process, and touch nothing",
            movable,
        ).thorough(),
        Case::new(
            "what hinders for a moment only hinders no longer than that",
            at_times,
        )
        .timeout(180).thorough(),
        Case::new(
            "a file that is missing on the destination is named",
            missing_file,
        ).thorough(),
        Case::new(
            "a different file under the same name is named",
            different_file,
        ).thorough(),
        Case::new(
            "a PID that is taken on the destination stays the program's own",
            taken_pid,
        )
        .timeout(180).shares_agents(),
        Case::new(
            "a destination with too few huge pages is refused",
            |cluster| {
                few_huge_pages(cluster, "hugetlb_private", 7)?;
                few_huge_pages(cluster, "hugetlb_shared", 13)
            },
        ).thorough(),
        Case::new(
            "a destination whose CPU has fewer features is refused",
            fewer_features,
        )
        .cpu(["max", "max,-avx2,-avx,-fma,-avx512f"])
        .timeout(180).thorough(),
    ]
}

/// The refusals for ties, which a deputy relays by default, and for files that the home node serves.
const TIES: [&str; 9] = [
    "address-stays",
    "connection-outside",
    "controlling-terminal",
    "fifo-outside",
    "file-busy",
    "file-kind-differs",
    "pipe-outside",
    "terminal",
    "unix-peer-outside",
];

/// Returns the option without which none of `codes`, separated by `|`, is a refusal.
pub(crate) fn option_for(codes: &str) -> &'static str {
    match codes.split('|').any(|code| TIES.contains(&code)) {
        true => " --home=never",
        false => "",
    }
}

/// A command that must find one of `codes` in the way.
pub(crate) fn refuses_to(agents: &Agents<'_>, command: &str, codes: &str) -> Result<()> {
    let command = format!("{command}{}", option_for(codes));
    let output = agents.pmigctl(0, &command)?;
    let all = format!("{}{}", output.text(), output.errors());
    let is_named = |code: &str| all.contains(&format!("\"{code}\""));
    ensure!(
        output.code == Some(exit::NOT_MOVABLE) && codes.split('|').any(is_named),
        "pmigctl {command} does not refuse for {codes}\n{output}"
    );
    Ok(())
}

/// A process that must not be moved to the second guest.
pub(crate) fn refuses(agents: &Agents<'_>, pid: u32, codes: &str) -> Result<()> {
    refuses_to(
        agents,
        &format!("migrate --json --dry-run {pid} node2"),
        codes,
    )?;
    refuses_to(agents, &format!("migrate --json {pid} node2"), codes)
}

/// The same of one that need not be moved anywhere to know it.
fn refused(cluster: &Cluster, agents: &Agents<'_>, pid: u32, codes: &str) -> Result<()> {
    refuses_to(agents, &format!("explain --json {pid}"), codes)?;
    stays(cluster, agents, pid, codes)
}

/// It is not moved, and nothing of it is.
fn stays(cluster: &Cluster, agents: &Agents<'_>, pid: u32, codes: &str) -> Result<()> {
    refuses_to(agents, &format!("migrate --json {pid} node2"), codes)?;
    let left = cluster.guest(1).run("pgrep -f '[/]shared/refused'")?.text();
    ensure!(left.is_empty(), "something is left in node2: {left}");
    Ok(())
}

/// Kinds of `refused` that nobody looks for in programs that run.
const ONLY_FROZEN: &str = "frozen";

/// Each kind of `refused` whose name begins with `prefix`; with none, all that have no test of their own.
pub(crate) fn by_name(cluster: &Cluster, prefix: Option<&str>) -> Result<()> {
    const OWN_TESTS: [&str; 7] = [
        "trace",
        "mqueue",
        "bpf",
        "fanotify",
        "io-uring",
        "aio",
        ONLY_FROZEN,
    ];
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    let list = node1.run_ok(&format!("{PROGRAMS}/refused x list=1"))?;
    let mut failures = Vec::new();
    let mut unavailable = Vec::new();
    for line in list.lines() {
        let Some((kind, codes)) = line.split_once(' ') else {
            continue;
        };
        let is_meant = match prefix {
            Some(prefix) => kind.starts_with(prefix),
            None => !OWN_TESTS.iter().any(|own| kind.starts_with(own)),
        };
        if !is_meant {
            continue;
        }
        let one = || -> Result<()> {
            let workload = Workload::start(node1, &format!("refused kind={kind}"))?;
            match prefix {
                Some(ONLY_FROZEN) => stays(cluster, &agents, workload.pid, codes)?,
                _ => refused(cluster, &agents, workload.pid, codes)?,
            }
            workload.wait_for_beat(node1)?;
            workload.finish(node1)?;
            Ok(())
        };
        match one() {
            Err(error) if error.is::<Unavailable>() => {
                unavailable.push(format!("{kind} ({error})"))
            }
            Err(error) => failures.push(format!("{kind}: {error:#}")),
            Ok(()) => {}
        }
    }
    if !unavailable.is_empty() {
        println!(
            "          not on this kernel or CPU: {}",
            unavailable.join(", ")
        );
    }
    ensure!(
        failures.is_empty(),
        "{} kinds:\n{}",
        failures.len(),
        failures.join("\n\n")
    );
    Ok(())
}

/// The destination has one huge page less than the program needs.
fn few_huge_pages(cluster: &Cluster, program: &str, count: u32) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    set_huge_pages(node1, 2048, count)?;
    set_huge_pages(node2, 2048, count - 1)?;
    let workload = Workload::start(node1, program)?;
    refuses(&agents, workload.pid, "hugepages-missing")?;
    workload.wait_for_beat(node1)?;
    set_huge_pages(node2, 2048, count)?;
    migrate(cluster, &agents, &workload, 0, 1)?;
    workload.finish(node2)?;
    for node in [node1, node2] {
        set_huge_pages(node, 2048, 0)?;
    }
    Ok(())
}

fn moments(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let workload = Workload::start(cluster.guest(0), "fleeting_socket.py pause=10")?;
    let mut place = 0;
    for _ in 0..rounds(100).max(12) {
        let there = 1 - place;
        let command = format!("migrate --json {} node{}", workload.pid, there + 1);
        let told = agents.pmigctl(place, &command)?;
        if told.success() {
            place = there;
        } else {
            // Where it is looked at just in that moment.
            ensure!(told.text().contains("\"not-movable\""), "{told}");
        }
        workload.ensure_only_in(cluster, place)?;
    }
    migrate(cluster, &agents, &workload, place, 1 - place).or_else(|_| {
        workload.ensure_only_in(cluster, place)?;
        migrate(cluster, &agents, &workload, place, 1 - place)
    })?;
    workload.finish(cluster.guest(1 - place))?;
    Ok(())
}

fn traced(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    let workload = Workload::start(node1, "anon_memory large=4")?;
    let mut strace = node1.spawn(&format!("exec strace -f -o /tmp/trace -p {}", workload.pid))?;
    node1.wait_until(
        10,
        &format!("! grep -q '^TracerPid:.0' /proc/{}/status", workload.pid),
    )?;
    refused(cluster, &agents, workload.pid, "traced")?;
    ensure!(!strace.has_ended()?, "strace has lost its process");
    strace.signal(libc::SIGINT)?;
    node1.wait_until(
        10,
        &format!("grep -q '^TracerPid:.0' /proc/{}/status", workload.pid),
    )?;
    migrate(cluster, &agents, &workload, 0, 1)?;
    workload.finish(cluster.guest(1))?;
    Ok(())
}

fn bad_input(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    let workload = Workload::start(node1, "anon_memory large=4")?;
    let pid = workload.pid;
    // The agent itself is pmig too.
    let agent = node1.run_ok("pgrep -o -f '^[/]pmig/pmigctl agent'")?;
    let mut failures = Vec::new();
    let mut expect = |code: i32, command: &str| -> Result<()> {
        let output = agents.pmigctl(0, command)?;
        if output.code != Some(code) {
            failures.push(format!(
                "pmigctl {command}: expected exit code {code}\n{output}"
            ));
        }
        Ok(())
    };
    for verb in ["explain", "migrate"] {
        let host = if verb == "migrate" { " node2" } else { "" };
        expect(exit::NO_SUCH_PROCESS, &format!("{verb} 4000000{host}"))?;
        expect(exit::PROTECTED, &format!("{verb} 2{host}"))?;
        expect(exit::PROTECTED, &format!("{verb} 1{host}"))?;
        expect(exit::PROTECTED, &format!("{verb} {agent}{host}"))?;
        expect(exit::USAGE, &format!("{verb} 0{host}"))?;
        expect(exit::USAGE, &format!("{verb} twelve{host}"))?;
        expect(exit::USAGE, &format!("{verb} -- -1{host}"))?;
        expect(exit::USAGE, &format!("{verb} 99999999999{host}"))?;
    }
    expect(exit::UNREACHABLE, &format!("migrate {pid} nohost.invalid"))?;
    expect(
        exit::UNREACHABLE,
        &format!("migrate --to-port 9 {pid} node2"),
    )?;
    expect(exit::USAGE, "migrate")?;
    expect(exit::USAGE, "frobnicate")?;
    expect(0, "--help")?;
    expect(0, "--version")?;
    // The host itself is no destination.
    let output = agents.pmigctl(0, &format!("migrate {pid} node1"))?;
    if output.success() {
        failures.push(format!("migrate to the same host\n{output}"));
    }
    agents.stop(1)?;
    let output = agents.pmigctl(0, &format!("migrate {pid} node2"))?;
    if output.code != Some(exit::UNREACHABLE) {
        failures.push(format!("migrate, nobody listening\n{output}"));
    }
    agents.stop(0)?;
    let output = agents.pmigctl(0, &format!("migrate {pid} node2"))?;
    if output.code != Some(exit::NO_AGENT) {
        failures.push(format!("migrate without an agent of this host\n{output}"));
    }
    workload.wait_for_beat(node1)?;
    workload.finish(node1)?;
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

fn several(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    // A socket of generic netlink and a deleted symbolic link (O_PATH | O_NOFOLLOW) at once, of a tree.
    let pid = node1.start(
        "perl -e 'socket(S, 16, 3, 16); symlink q(target), q(/tmp/gone); sysopen F, q(/tmp/gone), 0x220000; \
         unlink q(/tmp/gone); \
         fork or sleep 1000; sleep 1000'",
        "/tmp/several.log",
    )?;
    node1.wait_until(10, &format!("pgrep -P {pid}"))?;
    let output = agents.pmigctl(0, &format!("explain --json {pid}"))?;
    for code in ["socket", "deleted-file"] {
        ensure!(
            output.text().contains(&format!("\"{code}\"")),
            "{code} is not named\n{output}"
        );
    }
    let people = agents.pmigctl(0, &format!("explain {pid}"))?;
    ensure!(people.code == Some(exit::NOT_MOVABLE), "{people}");
    Ok(())
}

/// Answers each connection with one message: the header that came, with the fifth byte changed, or a line of text. What came is
/// read to its end, because a connection that is closed before is reset, which may be heard before the answer.
const STRANGE_PEER: &str = "
import socket, sys
listener = socket.create_server(('0.0.0.0', int(sys.argv[1])))
while True:
    peer, _ = listener.accept()
    header = bytearray(peer.recv(16, socket.MSG_WAITALL))
    peer.recv(int.from_bytes(header[8:12], 'little'), socket.MSG_WAITALL)
    header[4] ^= 0x40
    peer.sendall(header if sys.argv[2] == 'version' else b'HTTP/1.1 400 Bad Request\\r\\n\\r\\n')
    peer.close()
";

fn strange_peers(cluster: &Cluster) -> Result<()> {
    let agents = cluster.with_insecure_agents()?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let workload = Workload::start(node1, "worker_threads")?;
    agents.stop(1)?;
    for (kind, word) in [("version", "version"), ("text", "protocol")] {
        let peer = node2
            .command(["python3", "-c", STRANGE_PEER, &PORT.to_string(), kind])
            .spawn()?;
        node2.wait_until(20, &format!("ss -Htln | grep -q ':{PORT} '"))?;
        let output = agents.pmigctl(0, &format!("migrate {} node2", workload.pid))?;
        ensure!(
            output.code == Some(exit::PROTOCOL) && output.errors().contains(word),
            "a peer with another {kind}: {output}"
        );
        peer.signal(libc::SIGKILL)?;
        peer.wait(Duration::from_secs(10))?;
        workload.ensure_only_in(cluster, 0)?;
        workload.wait_for_beat(node1)?;
    }
    agents.start(1)?;
    migrate(cluster, &agents, &workload, 0, 1)?;
    workload.finish(node2)?;
    Ok(())
}

fn movable(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    let workload = Workload::start(node1, "signal_state")?;
    let stat = format!("cat /proc/{0}/maps /proc/{0}/stat | md5sum", workload.pid);
    let _ = node1.run_ok(&stat)?;
    for _ in 0..20 {
        let output = agents.pmigctl(0, &format!("explain {}", workload.pid))?;
        ensure!(output.success(), "{output}");
    }
    let output = agents.pmigctl(0, &format!("explain --to node2 {}", workload.pid))?;
    ensure!(output.success(), "{output}");
    let output = agents.pmigctl(0, &format!("migrate --dry-run {} node2", workload.pid))?;
    ensure!(output.success(), "{output}");
    workload.ensure_only_in(cluster, 0)?;
    workload.wait_for_beat(node1)?;
    workload.finish(node1)?;
    Ok(())
}

/// A device that is open half of the time is often found only when the processes are frozen, which is then tried again.
fn at_times(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let workload = Workload::start(cluster.guest(0), "needs need=at-times")?;
    for turn in 0..10 {
        let (from, to) = (turn % 2, (turn + 1) % 2);
        let command = format!("migrate --json {} node{}", workload.pid, to + 1);
        loop {
            let output = agents.pmigctl(from, &command)?;
            if output.success() {
                break;
            }
            let all = format!("{}{}", output.text(), output.errors());
            ensure!(
                all.contains("character-device") && !all.contains("deleted-file"),
                "it is refused for something else than its device\n{output}"
            );
        }
        workload.ensure_only_in(cluster, to)?;
    }
    workload.finish(cluster.guest(0))?;
    Ok(())
}

/// A program that reads a file of the guest's own disk, which the test then makes different on the other.
fn with_local_file(cluster: &Cluster, spoil: &str, code: &str) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let make = "seq 100000 >/root/local; touch -d '2026-01-02 03:04:05' /root/local";
    node1.run_ok(make)?;
    node2.run_ok(&format!("{make}; {spoil}"))?;
    let workload = Workload::start(node1, "regular_files local=/root/local")?;
    let output = agents.pmigctl(
        0,
        &format!("migrate --json --home=never {} node2", workload.pid),
    )?;
    ensure!(
        output.code == Some(exit::NOT_MOVABLE),
        "expected exit code {}\n{output}",
        exit::NOT_MOVABLE
    );
    let all = format!("{}{}", output.text(), output.errors());
    ensure!(
        all.contains(&format!("\"{code}\"")) && all.contains("/root/local"),
        "the file is not named\n{output}"
    );
    workload.ensure_only_in(cluster, 0)?;
    workload.wait_for_beat(node1)?;
    // The second attempt, with the file as it should be, works.
    node2.run_ok(make)?;
    migrate(cluster, &agents, &workload, 0, 1)?;
    workload.finish(node2)?;
    Ok(())
}

fn missing_file(cluster: &Cluster) -> Result<()> {
    with_local_file(cluster, "rm /root/local", "file-missing")
}

fn different_file(cluster: &Cluster) -> Result<()> {
    with_local_file(cluster, "echo more >>/root/local", "file-differs")
}

/// Gives a PID, and the next one, to somebody else in a guest.
pub(crate) fn take_pid(guest: &Guest, pid: u32) -> Result<()> {
    guest.run_ok(&format!(
        "last=$(cat /proc/sys/kernel/ns_last_pid)
        until grep -qsx sleep /proc/{pid}/comm; do
            echo {} >/proc/sys/kernel/ns_last_pid
            setsid sleep 1000 </dev/null >/dev/null 2>&1 &
            setsid sleep 1000 </dev/null >/dev/null 2>&1 &
            sleep 0.05
        done
        # What comes later in this guest shall not take numbers of the other one's programs.
        echo $last >/proc/sys/kernel/ns_last_pid",
        pid - 1
    ))?;
    Ok(())
}

fn taken_pid(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    for command in [
        "vdso_and_auxv",
        "worker_threads",
        "signal_state",
        "steady_clocks",
    ] {
        // The number, and with threads some of theirs, is somebody else's in node2.
        let workload = Workload::start(node1, command)?;
        let pid = workload.pid;
        take_pid(node2, pid)?;
        let taken = node2.run_ok(&format!("cat /proc/{pid}/comm"))?;
        agents
            .migrate(0, pid, 1)
            .with_context(|| workload.text(node1).unwrap_or_default())?;
        ensure!(
            workload.processes(node1)?.is_empty(),
            "{command} is still in node1"
        );
        ensure!(
            workload.processes(node2)?.len() == 1,
            "{command}: not one copy in node2"
        );
        ensure!(
            node2.run_ok(&format!("cat /proc/{pid}/comm"))? == taken,
            "the other process has changed"
        );
        workload.wait_for_beat(node2)?;
        workload.finish(node2)?;
    }
    Ok(())
}

fn fewer_features(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    if !node1.run("grep -qw avx2 /proc/cpuinfo")?.success()
        || cluster
            .guest(1)
            .run("grep -qw avx2 /proc/cpuinfo")?
            .success()
    {
        return qemu_tests::case::skip("this machine cannot give the two guests different CPUs");
    }
    let workload = Workload::start(node1, "cpu_registers")?;
    let output = agents.pmigctl(0, &format!("migrate --json {} node2", workload.pid))?;
    ensure!(
        output.code == Some(exit::NOT_MOVABLE),
        "expected exit code {}\n{output}",
        exit::NOT_MOVABLE
    );
    let all = format!("{}{}", output.text(), output.errors());
    ensure!(
        all.contains("\"cpu-features\"") || all.contains("\"cpu-state\""),
        "the CPU is not named\n{output}"
    );
    workload.ensure_only_in(cluster, 0)?;
    workload.wait_for_beat(node1)?;
    workload.finish(node1)?;
    Ok(())
}
