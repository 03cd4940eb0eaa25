// SPDX-License-Identifier: GPL-2.0

//! Checkpoints that carry jobs over reboots and crashes.

use std::hash::BuildHasher;
use std::hash::RandomState;
use std::thread;
use std::time::Duration;

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::extent::rounds;
use qemu_tests::Case;
use qemu_tests::Cluster;
use qemu_tests::Guest;

use crate::cases::drain::install;
use crate::cases::program_trees::told;
use crate::cases::workload::agents;
use crate::cases::workload::Workload;

const JOB: &str = "/pmig/workloads/checkpoint_job.py";

pub(crate) fn cases() -> Vec<Case> {
    let case =
        |name: &str, body: fn(&Cluster) -> Result<()>| Case::new(name, body).spoils().timeout(1500);
    vec![
        case("checkpoint_across_a_reboot: the packages save a job and a service at shutdown, and restore them at boot", boot).systemd().thorough(),
        case("checkpoint_real_programs: numpy, a JVM, PostgreSQL, tmux and a container go on after a reboot, and on another host", programs).systemd().thorough(),
        case("periodic_survives_host_crashes: a job ends right although its host is killed up to 20 times", crashes).thorough(),
    ]
}

/// Waits for the next step of the job that writes `log`.
fn goes_on(guest: &Guest, log: &str) -> Result<()> {
    let steps = guest.run(&format!("cat {log} | grep -c ^step"))?.text();
    guest.wait_until(
        120,
        &format!("[ $(grep -c ^step {log}) -gt {} ]", steps.trim()),
    )
}

/// Ends that job. Its lines must be those of an undisturbed run.
fn finish(guest: &Guest, log: &str) -> Result<()> {
    guest.run_ok(&format!("touch {log}.end"))?;
    guest.wait_until(60, &format!("grep -q ^result {log}"))?;
    guest
        .run_ok(&format!("diff {log} <({JOB} $(grep -c ^step {log}) 8)"))
        .map(drop)
}

fn boot(cluster: &Cluster) -> Result<()> {
    let node = cluster.guest(0);
    cluster.with_trust()?;
    install(
        node,
        "PMIG_DRAIN_CHECKPOINT=/var/lib/pmig/drained\nPMIG_DRAIN_OPTIONS='--user user --service work'\n",
    )?;
    let start = |log: &str| format!("sh -c 'exec {JOB} {log}.end 8 >{log}'");
    let logs = ["/home/user/service", "/home/user/job"];
    let unit = format!("[Service]\nUser=user\nExecStart={}\n", start(logs[0]));
    node.put("/etc/systemd/system/work.service", unit.as_bytes(), 0o644)?;
    // A host on its own is in no cluster.
    node.run_ok(
        "rm -r /etc/pmig/trust && systemctl start work && su - user -c 'pmigctl schedules'",
    )?;
    node.start(
        &format!("systemd-run --scope --uid user {}", start(logs[1])),
        "/dev/null",
    )?;
    logs.iter().try_for_each(|log| goes_on(node, log))?;
    node.reboot_wait()?;
    let told = || {
        format!(
            "{:?}",
            node.run_ok("journalctl -u pmig-restore; ls -A /var/lib/pmig/drained")
        )
    };
    logs.iter()
        .try_for_each(|log| goes_on(node, log))
        .with_context(told)?;
    node.wait_until(
        60,
        "systemctl is-active work && [ -z \"$(ls -A /var/lib/pmig/drained)\" ]",
    )
    .with_context(told)?;
    // The group keeps the service. The job has the runner's session keyring, so it is saved alone, with --sever.
    let status = node.run_ok("pmigctl status")?;
    ensure!(
        status.contains("has kept 1 of 1") && status.contains("could not keep checkpoint_job"),
        "{status}"
    );
    logs.iter().try_for_each(|log| finish(node, log))
}

fn programs(cluster: &Cluster) -> Result<()> {
    const START: &str = r#"set -e; cd /
        pg_createcluster --start $(ls /usr/lib/postgresql) main -- --no-sync >/dev/null
        runuser -u postgres -- psql -qc 'create unlogged table t as select generate_series(1, 1000) n'
        tmux new-session -d 'all=; while read -r line; do all=$all$line; echo "has $all."; done'
        tar -C /usr/bin -c busybox | podman import --quiet - localhost/counter
        podman save --quiet --output /shared/counter.tar counter
        podman run --detach --name counter --network none localhost/counter /busybox sh -c \
            'n=0; while [ ! -e /finish ]; do n=$((n + 1)); echo $n >>/counted; /busybox sleep 1; done; /busybox seq $n | /busybox cmp /counted && exit 42'"#;
    // Crash recovery would empty an unlogged table.
    const USE: &str = "cd /; tmux send-keys x Enter; runuser -u postgres -- psql -Atqc 'update t set n = n + 1; select sum(n) from t'";
    let (agents, node1, node2) = (agents(cluster)?, cluster.guest(0), cluster.guest(1));
    node1.run_ok_within(400, START)?;
    node1.run_ok("echo manual | tee /etc/postgresql/*/main/start.conf; tar -C / -cf /shared/etc.tar etc/postgresql")?;
    node2.run_ok_within(
        120,
        "tar -C / -xf /shared/etc.tar && podman load --quiet --input /shared/counter.tar",
    )?;
    let java = &told("java -cp /usr/lib/pmig-tests JavaThreads LOG");
    let workloads = [
        Workload::start(node1, "python_numpy.py")?,
        Workload::launch(node1, "java_threads", java)?,
    ];
    let targets = [
        "$(pgrep -f '^[^ ]*python3 .*python_numpy')",
        "java",
        "$(pgrep '^tmux: server')",
        "container:counter",
        "postgresql@$(ls /usr/lib/postgresql)-main.service --copy-dir /var/lib/postgresql",
    ];
    for (round, to) in [(1, node1), (2, node2)] {
        for (number, target) in targets.iter().enumerate() {
            node1.run_ok_within(
                200,
                &format!("/pmig/pmigctl checkpoint --stop {target} /shared/{number}.pmig"),
            )?;
        }
        if round == 1 {
            agents.stop(0)?;
            node1.reboot_wait()?;
            agents.load(0)?;
            agents.start(0)?;
        }
        to.run_ok_within(400, "/pmig/pmigctl restore --all /shared")?;
        let sum = to.run_ok(USE)?;
        ensure!(sum.parse() == Ok(500_500 + 1000 * round), "{sum}");
        to.wait_until(
            30,
            &format!(
                "tmux capture-pane -p | grep -Fx 'has {}.'",
                "x".repeat(round)
            ),
        )?;
        workloads.iter().try_for_each(|one| one.wait_for_beat(to))?;
    }
    let status = node2.run_ok_within(
        120,
        "podman exec counter /busybox touch /finish; podman wait counter",
    )?;
    ensure!(status == "42", "{status}");
    workloads
        .iter()
        .try_for_each(|one| one.finish(node2).map(drop))
}

fn crashes(cluster: &Cluster) -> Result<()> {
    const LOG: &str = "/shared/job";
    const NEWEST: &str = "ls /shared/series | tail -1";
    let agents = agents(cluster)?;
    cluster.in_each_guest(|_, guest| guest.sync())?;
    // A restore does not rewind a log with `O_APPEND`.
    let pid = cluster
        .guest(0)
        .start(&format!("{JOB} {LOG}.end 8 >{LOG} 2>&1"), "/dev/null")?;
    goes_on(cluster.guest(0), LOG)?;
    cluster.guest(0).run_ok(&format!(
        "/pmig/pmigctl checkpoint --every 1s {pid} /shared/series"
    ))?;
    for round in 0..2 * rounds(10) as usize {
        let (index, host, other) = (
            round % 2,
            cluster.guest(round % 2),
            cluster.guest(1 - round % 2),
        );
        host.wait_until(60, &format!("[ $({NEWEST}) != {} ]", host.run_ok(NEWEST)?))?;
        // Any moment of a period.
        thread::sleep(Duration::from_millis(
            RandomState::new().hash_one(round) % 2500,
        ));
        host.assert_clean_log()?;
        host.kill_qemu();
        other
            .run_ok("/pmig/pmigctl restore --detach /shared/series")
            .with_context(|| format!("round {round}"))?;
        host.power_on_again()?;
        agents.load(index)?;
        agents.start(index)?;
    }
    finish(cluster.guest(0), LOG)
}
