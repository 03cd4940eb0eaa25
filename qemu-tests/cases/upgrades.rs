// SPDX-License-Identifier: GPL-2.0
//! Rolling upgrades: another kernel series, another vDSO, patched libraries.

use crate::cases::copies::number;
use crate::cases::home;
use crate::cases::landlock;
use crate::cases::program_trees::told;
use crate::cases::servers::start_postgres;
use crate::cases::servers::SERVICE;
use crate::cases::workload::agents;
use crate::cases::workload::migrate;
use crate::cases::workload::travel_with;
use crate::cases::workload::Workload;
use crate::cases::workload::PROGRAMS;
use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::agents::TOOL;
use qemu_tests::boot::Boot;
use qemu_tests::boot::NEWEST_KERNEL;
use qemu_tests::extent::rounds;
use qemu_tests::Case;
use qemu_tests::Cluster;

/// The kernel that `scripts/test` builds for the cases named `older_series`.
const OLDER: &str = "7.2-cloud";
/// That of Debian 13 itself.
pub(crate) const OLDEST: &str = "6.12-cloud";

pub(crate) fn cases() -> Vec<Case> {
    let pairs = [
        Case::new("older_series_state: processes move from 7.2 to 7.3 and back", |cluster| state(cluster, "7.2")).timeout(300),
        Case::new(
            "older_series_vdso: calls and signal frames survive a checkpoint and moves to another vDSO",
            |cluster| vdso(cluster, 4),
        )
        .timeout(300),
        Case::new("older_series_endurance: so they do for up to 200 moves", |cluster| vdso(cluster, 2 * rounds(100) as usize)).thorough().timeout(2400),
        home::case("older_series_features: what 7.2 lacks is refused only for a process that has it", "upgrade.py features"),
        home::case("older_series_libraries: a process keeps its program and libraries, and an upgraded host its own", "upgrade.py libraries").spoils(),
    ];
    let mut all = Vec::from(pairs.map(|case| case.kernels(&[OLDER, NEWEST_KERNEL])));
    let oldest = [
        Case::new("oldest_series_round_trip: a process with timers moves from 6.12 to 7.3 and back", |cluster| travel_with(cluster, &agents(cluster)?, "interval_timers", &[1, 0])).timeout(180),
        Case::new("oldest_series_state: so do blocked calls, timers and namespaces", |cluster| state(cluster, "6.12")).timeout(300),
        Case::new("oldest_series_vdso: so do calls and signal frames in the vDSO, also through a checkpoint", |cluster| vdso(cluster, 4)).timeout(300),
        Case::new("oldest_series_rings: so do io_uring instances and what is registered with them", rings).timeout(300),
        Case::new("oldest_series_landlock: Landlock domains allow and forbid the same on both", landlock::domains).timeout(180),
        home::case("oldest_series_features: what 6.12 lacks is refused by name, in both directions", "upgrade.py oldest"),
    ];
    all.extend(oldest.map(|case| case.kernels(&[OLDEST, NEWEST_KERNEL])));
    all.push(
        Case::new("three_series: a JVM, PostgreSQL with clients and a shell job go from 6.12 over 7.0 to 7.3 and back", three_series)
            .guests(4)
            .kernels(&[OLDEST, "7.0-cloud", NEWEST_KERNEL])
            .thorough()
            .timeout(3600),
    );
    let name = "rolling_upgrade: three hosts are drained, upgraded and take their work back, and no client sees an error";
    all.push(
        Case::new(name, rolling)
            .guests(4)
            .kernels(&[OLDER])
            .thorough()
            .spoils()
            .timeout(3600),
    );
    all.push(
        Case::new(
            "vdso_calls_survive_a_move: the clock is right for a thread that runs, is stopped or takes a signal in the vDSO",
            calls,
        )
        .shares_agents(),
    );
    all
}

fn state(cluster: &Cluster, series: &str) -> Result<()> {
    let agents = agents(cluster)?;
    let told = agents.pmigctl(0, "doctor --peer node2")?;
    let says = |text: &str| told.text().contains(text);
    // Debian's builds of neighbouring series may have the same vDSO.
    let knows_vdso = says("redirected") || series == "7.2" && says("the same code");
    ensure!(
        told.success() && says(&format!("builds: {series}.")) && says("here, 7.3.") && knows_vdso,
        "{told}"
    );
    for program in [
        "process_tree",
        "blocked_call call=nanosleep wait=8000 slack=30000 skew=3000",
        "interval_timers",
        "uts_and_userns",
    ] {
        travel_with(cluster, &agents, program, &[1, 0])?;
    }
    Ok(())
}

fn rings(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    for program in [
        "uring_idle",
        "uring_resources",
        "uring_sqpoll",
        "blocked_call call=io_uring wait=8000 slack=30000 skew=3000",
    ] {
        travel_with(cluster, &agents, program, &[1, 0]).context(program)?;
    }
    Ok(())
}

fn vdso(cluster: &Cluster, moves: usize) -> Result<()> {
    let mut agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    // Whether the first instructions survive depends on the padding in this build of the vDSO.
    let early = Workload::start(node1, "vdso_calls frames=28 entry=1")?;
    let told = agents.pmigctl(0, &format!("--json migrate {} node2", early.pid))?;
    ensure!(
        told.success() || told.text().contains("vdso-busy"),
        "{told}"
    );
    println!(
        "          calls in their first instructions have moved: {}",
        told.success()
    );
    early.finish(cluster.guest(told.success().into()))?;

    let workload = Workload::start(node1, "vdso_calls")?;
    node1.run_ok(&format!(
        "{TOOL} checkpoint --stop {} /shared/job.pmig",
        workload.pid
    ))?;
    node2.run_ok(&format!("{TOOL} restore --detach /shared/job.pmig"))?;
    // The first heartbeat may be from before it has noticed the move.
    let settle = || (0..2).try_for_each(|_| workload.wait_for_beat(node1));
    settle()?;
    for turn in 0..moves {
        agents = agents.by(["stop-and-copy", "pre-copy", "post-copy"][turn % 3]);
        migrate(cluster, &agents, &workload, (turn + 1) % 2, turn % 2)
            .with_context(|| format!("move {turn}"))?;
        settle()?;
    }
    let text = workload.finish(node2)?;
    ensure!(
        text.contains(&format!("iterations={}\n", moves + 1)),
        "{text}"
    );
    Ok(())
}

fn rolling(cluster: &Cluster) -> Result<()> {
    const UPGRADED: &str = "/usr/lib/x86_64-linux-gnu/lib{c.so.6,m.so.6,ssl.so.3} /usr/bin/bash /usr/lib/postgresql/*/bin/postgres \
        /usr/lib/jvm/java-21-*/{bin/java,lib/{modules,*.so,server/{classes.jsa,libjvm.so}}}";
    let agents = agents(cluster)?;
    let guest = |index| cluster.guest(index);
    let (postgres, [java, shell, clients]) = start_work(cluster, [1, 2])?;
    for (index, pid) in [postgres, java.pid, shell.pid].into_iter().enumerate() {
        let (host, next) = (guest(index), (index + 1) % 3);
        host.run_ok_within(600, &format!("{TOOL} drain --to {}", guest(next).name()))?;
        host.run_ok_within(300, &format!("{PROGRAMS}/upgrade_files.py {UPGRADED}"))?;
        agents.stop(index)?;
        host.reboot_into(Boot::Newest)?;
        ensure!(host.run_ok("uname -r")?.starts_with("7.3."));
        agents.load(index)?;
        agents.start(index)?;
        let back = format!("{TOOL} --json migrate {pid} {}", host.name());
        // The JDK is 160 MB, through emulated encryption beside three busy guests.
        let report = guest(next).run_ok_within(900, &back)?;
        ensure!(report.contains("private-copy"), "{report}");
        println!(
            "          back in {} ms, {} ms of them frozen",
            number(&report, "total_us")? / 1000,
            number(&report, "downtime_us")? / 1000
        );
        [&java, &shell, &clients]
            .iter()
            .try_for_each(|one| one.wait_for_beat(host))?;
    }
    finish_work(cluster, [java, shell, clients], [1, 2])
}

/// Starts PostgreSQL on the first guest, a JVM and a shell job on these, and the clients on the fourth.
fn start_work(cluster: &Cluster, [java, shell]: [usize; 2]) -> Result<(u32, [Workload; 3])> {
    let guest = |index| cluster.guest(index);
    guest(0).run_ok(&format!("ip address add {SERVICE}/24 dev eth0"))?;
    let postgres = guest(0)
        .run_ok_within(120, &start_postgres())?
        .trim()
        .parse()?;
    let java = Workload::launch(
        guest(java),
        "java_threads",
        &told("java -cp /usr/lib/pmig-tests JavaThreads LOG"),
    )?;
    let shell = Workload::launch(
        guest(shell),
        "bash_loop",
        &format!("bash {PROGRAMS}/bash_loop.sh LOG"),
    )?;
    let clients = Workload::start(guest(3), &format!("sql_clients.py host={SERVICE}"))?;
    Ok((postgres, [java, shell, clients]))
}

fn finish_work(cluster: &Cluster, all: [Workload; 3], [java, shell]: [usize; 2]) -> Result<()> {
    for (one, index) in all.into_iter().zip([java, shell, 3]) {
        one.finish(cluster.guest(index))?;
    }
    let starts = cluster
        .guest(0)
        .run_ok("grep -c 'ready to accept connections' /shared/postgres/log")?;
    ensure!(
        starts.trim() == "1",
        "PostgreSQL has started {starts} times"
    );
    Ok(())
}

fn three_series(cluster: &Cluster) -> Result<()> {
    let _agents = agents(cluster)?;
    let (postgres, all) = start_work(cluster, [0, 0])?;
    let [java, shell, _] = &all;
    let targets = [
        format!("--address {SERVICE} {postgres}"),
        java.pid.to_string(),
        shell.pid.to_string(),
    ];
    for (from, to) in [(0, 1), (1, 2), (2, 1), (1, 0)] {
        let (from, to) = (cluster.guest(from), cluster.guest(to));
        for target in &targets {
            from.run_ok_within(600, &format!("{TOOL} migrate {target} {}", to.name()))?;
        }
        all.iter().try_for_each(|one| one.wait_for_beat(to))?;
    }
    finish_work(cluster, all, [0, 0])
}

fn calls(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    travel_with(cluster, &agents, "vdso_calls", &[1])?;
    let workload = Workload::start(node1, "vdso_calls frames=0")?;
    let pid = workload.pid;
    migrate(cluster, &agents, &workload, 0, 1)?;
    workload.wait_for_beat(node2)?;
    let page = format!("$(sed -n 's/000-.*\\[vdso]//p' /proc/{pid}/maps)");
    let stop = format!("kill -CONT {pid}; sleep 0.05; kill -STOP {pid}; while grep -q ^State:.[^T] /proc/{pid}/task/*/status; do :; done");
    node2.wait_until(
        60,
        &format!("{stop}; grep -q \"^-1 .* 0x{page}...$\" /proc/{pid}/task/*/syscall"),
    )?;
    migrate(cluster, &agents, &workload, 1, 0)?;
    node1.run_ok(&format!(
        "grep -q pmig-vdso /proc/{pid}/maps && kill -CONT {pid}"
    ))?;
    workload.wait_for_beat(node1)?;
    workload.finish(node1).map(drop)
}
