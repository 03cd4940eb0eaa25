// SPDX-License-Identifier: GPL-2.0

//! Checkpoints that carry jobs over reboots, crashes and the end of Slurm's allocations.

use std::hash::BuildHasher;
use std::hash::RandomState;
use std::thread;
use std::time::Duration;

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::Case;
use qemu_tests::Cluster;
use qemu_tests::Guest;

use crate::cases::drain::install;
use crate::cases::program_trees::told;
use crate::cases::workload::agents;
use crate::cases::workload::Workload;

const JOB: &str = "/pmig/workloads/checkpoint_job.py";
const AS_USER: &str = "cd /shared/work && setpriv --reuid user --regid user --init-groups";

pub(crate) fn cases() -> Vec<Case> {
    let case =
        |name: &str, body: fn(&Cluster) -> Result<()>| Case::new(name, body).spoils().timeout(1500);
    vec![
        case("o5_boot: the packages save a job and a service at shutdown, and restore them at boot", boot).systemd().thorough(),
        case("o5_programs: numpy, a JVM, PostgreSQL, tmux and a container go on after a reboot, and on another host", programs).systemd().thorough(),
        case("o6_crashes: a job ends right although its host is killed 20 times", crashes).thorough(),
        case("o20_requeued: a job of Slurm is preempted, and ends right on another node", |cluster| preempted(cluster, 1)).systemd(),
        case("o20_preempted: so it does after three preemptions", |cluster| preempted(cluster, 3)).systemd().thorough(),
        case("o20_time_limit: a job goes on after its time limit, and a cancelled one does not", time_limit).systemd().thorough(),
        case("o20_warned: a job of Slurm is saved periodically, and requeues itself at --signal", warned).systemd().thorough(),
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
        .run_ok(&format!(
            "diff <(grep -v '^slurmstepd.*JOB' {log}) <({JOB} $(grep -c ^step {log}) 8)"
        ))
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
    let unit = format!(
        "[Unit]\nBefore=pmig-drain.service\n[Service]\nUser=user\nExecStart={}\n",
        start(logs[0])
    );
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
    let pid = cluster.guest(0).start(&format!("{JOB} {LOG}.end 8"), LOG)?;
    goes_on(cluster.guest(0), LOG)?;
    cluster.guest(0).run_ok(&format!(
        "/pmig/pmigctl checkpoint --every 1s {pid} /shared/series"
    ))?;
    for round in 0..20 {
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

/// Starts Slurm, and runs `scenario` with the guest of its controller.
fn with_slurm(cluster: &Cluster, scenario: impl Fn(&Guest) -> Result<()>) -> Result<()> {
    let (_agents, head) = (agents(cluster)?, cluster.guest(0));
    cluster.in_each_guest(|_, guest| guest.run_ok_within(120, "/pmig/workloads/slurm_node.sh"))?;
    head.run_ok("install -d -o user /shared/work")?;
    let script =
        format!("#!/bin/sh\nexec /pmig/pmigctl slurm {JOB} slurm-$SLURM_JOB_ID.out.end 8\n");
    head.put("/shared/work/job", script.as_bytes(), 0o644)?;
    let told = "grep -v ^step /shared/work/*.out; ls -RA /shared/work; squeue -t all; sinfo; journalctl -n 30 -u 'slurm*'";
    scenario(head).with_context(|| {
        head.run(told)
            .map(|output| output.text())
            .unwrap_or_default()
    })
}

/// Submits the job, and waits until it works. Returns its ID and its output.
fn submit(head: &Guest, options: &str) -> Result<(String, String)> {
    let id = head.run_ok(&format!(
        "{AS_USER} sbatch --parsable --mem 200 {options} job"
    ))?;
    let log = format!("/shared/work/slurm-{id}.out");
    goes_on(head, &log).map(|()| (id, log))
}

fn await_job(head: &Guest, id: &str, pattern: &str) -> Result<()> {
    head.wait_until(
        240,
        &format!("scontrol -o show job {id} | grep -q '{pattern}' || ! sleep 1"),
    )
}

/// Waits until the job is restored on `node`, in its allocation, and has not begun anew.
fn await_restore(node: &Guest, id: &str, log: &str) -> Result<()> {
    node.wait_until(240, "pgrep -x pmig-witness || ! sleep 1")?;
    goes_on(node, log)?;
    let (job, script) = (
        "/proc/$(pgrep ^checkpoint_job)",
        "/proc/$(pgrep -f '^/pmig/pmigctl slurm')",
    );
    node.run_ok(&format!("grep /job_{id}/ {job}/cgroup && diff <(grep ^Cpus_allowed {job}/status) <(grep ^Cpus_allowed {script}/status)")).map(drop)
}

fn preempted(cluster: &Cluster, count: usize) -> Result<()> {
    with_slurm(cluster, |head| {
        let (id, log) = submit(head, "--exclude node2")?;
        for round in 1..=count {
            let (from, to) = (cluster.guest(1 - round % 2), cluster.guest(round % 2));
            let urgent = head.run_ok(&format!(
                "sbatch --parsable -p urgent --exclusive -w {} -o /dev/null --wrap 'sleep 1000'",
                from.name()
            ))?;
            await_job(head, &id, &format!("JobState=PENDING.* Restarts={round} "))?;
            head.run_ok(&format!("scontrol update job {id} ExcNodeList="))?;
            await_restore(to, &id, &log)?;
            head.run_ok(&format!("scancel {urgent}"))?;
        }
        finish(head, &log)?;
        await_job(head, &id, &format!(" Restarts={count} .* ExitCode=7:0 "))
    })
}

fn time_limit(cluster: &Cluster) -> Result<()> {
    with_slurm(cluster, |head| {
        let (id, log) = submit(head, "--time 1 -w node2")?;
        let (cancelled, _) = submit(head, "-w node1")?;
        head.run_ok(&format!("scancel {cancelled}"))?;
        await_restore(cluster.guest(1), &id, &log)?;
        finish(head, &log)?;
        await_job(head, &id, " Restarts=1 .* ExitCode=7:0 ")?;
        await_job(head, &cancelled, "JobState=CANCELLED.* Restarts=0 ")
    })
}

fn warned(cluster: &Cluster) -> Result<()> {
    with_slurm(cluster, |head| {
        head.run_ok("sed -i 's/pmigctl slurm/& --every 5s/' /shared/work/job")?;
        let (id, log) = submit(head, "--time 7 --signal=B:TERM@300 -w node2")?;
        head.wait_until(120, &format!("ls /shared/work/pmig-{id}/000003.*"))?;
        await_restore(cluster.guest(1), &id, &log)?;
        finish(head, &log)?;
        await_job(head, &id, " Restarts=1 .* ExitCode=7:0 ")
    })
}
