// SPDX-License-Identifier: GPL-2.0

//! A service of systemd moves, and is the same service elsewhere.

use super::same;
use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::agents::TOOL;
use qemu_tests::command::Output;
use qemu_tests::Case;
use qemu_tests::Cluster;
use qemu_tests::Guest;

use crate::cases::drain::install;
use crate::cases::home;
use crate::cases::refusals::exit;
use crate::cases::refusals::take_pid;
use crate::cases::workload::agents;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "redis_stays_the_same_service: Debian's redis-server.service moves, and is the same service there",
            moves,
        )
        .systemd()
        .timeout(300).shares_agents(),
        Case::new(
            "service_stays_a_service: redis as Debian has it is a service on the host where it is, whatever fails on the way",
            whatever_fails,
        )
        .systemd()
        .spoils()
        .timeout(600).thorough(),
        Case::new(
            "service_stays_a_service: the same where its PID is taken, with PIDs of its own, and where it runs already",
            whatever_is_there,
        )
        .systemd()
        .spoils()
        .timeout(600)
        .thorough(),
        Case::new(
            "service_keeps_its_child_cgroups: a service keeps the control groups that it has made, there and back",
            groups,
        )
        .systemd()
        .spoils()
        .timeout(300).thorough(),
        Case::new(
            "cgroup_limits_move: a control group made by hand, and a scope, with their limits, there and back",
            limits,
        )
        .systemd()
        .spoils()
        .timeout(300).thorough(),
        home::case(
            "arrivals_outlive_the_agents_unit: jobs, their relays and restored checkpoints have scopes, which go away with them",
            "home_scopes.py outlive",
        )
        .systemd()
        .timeout(400),
    ]
}

const UNIT: &str = "redis-server.service";

/// The packages with their default settings, in guests that trust each other.
fn install_all(cluster: &Cluster) -> Result<()> {
    cluster.with_trust()?;
    cluster
        .in_each_guest(|_, guest| install(guest, ""))
        .map(drop)
}

/// What systemd says of the unit.
fn property(guest: &Guest, name: &str) -> Result<String> {
    guest.run_ok(&format!("systemctl show --value --property {name} {UNIT}"))
}

/// It runs here as a service, and only here. Nothing is left of what it was while it was on its way.
fn ensure_runs(here: &Guest, there: &Guest, pid: &str) -> Result<()> {
    let logs = || {
        let text = "systemctl status redis-server pmig-agent; journalctl -b -u pmig-agent -u redis-server | tail -60";
        let all = [here, there].map(|guest| guest.run(text).map(|output| output.to_string()));
        all.into_iter().flatten().collect::<String>()
    };
    let is_well = || -> Result<()> {
        here.wait_until(
            60,
            &format!("[ \"$(systemctl show --value -p MainPID {UNIT})\" = {pid} ]"),
        )?;
        there.wait_until(
            60,
            &format!("[ \"$(systemctl is-active {UNIT})\" = inactive ]"),
        )?;
        for guest in [here, there] {
            guest.wait_until(30, "! ls /run/systemd/system/*.d/zz-pmig.conf 2>/dev/null")?;
            ensure!(
                property(guest, "Restart")? == "always",
                "it has other settings"
            );
            ensure!(property(guest, "NRestarts")? == "0", "it was started again");
            // What is hidden from it is not hidden from others.
            guest.run_ok("! grep inaccessible /proc/1/mountinfo")?;
        }
        let words = here.run_ok("redis-cli get word; cat /run/redis/redis-server.pid")?;
        ensure!(words == format!("kept\n{pid}"), "{words}");
        let cgroup = here.run_ok(&format!("cat /proc/{pid}/cgroup"))?;
        ensure!(
            cgroup.ends_with(&format!("/system.slice/{UNIT}")),
            "{cgroup}"
        );
        let left = there.run("pgrep redis-server")?.text();
        ensure!(left.is_empty(), "there are two: {left}");
        Ok(())
    };
    is_well().with_context(logs)
}

fn migrate(from: &Guest, to: &str) -> Result<Output> {
    let text = format!("pmigctl migrate --json --copy-files {UNIT} {to}");
    from.run(&text)
}

fn moves(cluster: &Cluster) -> Result<()> {
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let _agents = agents(cluster)?;
    node1.run_ok_within(60, &format!("systemctl start {UNIT}"))?;
    node1.wait_until(30, "redis-cli set word kept")?;
    let pid = property(node1, "MainPID")?;
    // By the name that users know it by.
    node1.run_ok_within(
        120,
        &format!("{TOOL} migrate --copy-files redis-server node2"),
    )?;
    ensure_runs(node2, node1, &pid)?;
    node2.run_ok_within(60, &format!("systemctl stop {UNIT}"))?;
    cluster
        .in_each_guest(|_, guest| guest.run_ok("rm -f /var/lib/redis/dump.rdb"))
        .map(drop)
}

fn whatever_fails(cluster: &Cluster) -> Result<()> {
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    // The first attempt fails; on the way back the destination's agent dies when the process is its own.
    let options = |fault: &str| format!("PMIG_AGENT_OPTIONS=\"--fault {fault}\"\n");
    let faults = ["destination:thaw:kill", "destination:rebuild:end:error"];
    cluster.with_trust()?;
    cluster.in_each_guest(|index, guest| install(guest, &options(faults[index])))?;
    node1.run_ok_within(60, &format!("systemctl start {UNIT}"))?;
    node1.wait_until(30, "redis-cli set word kept")?;
    let pid = property(node1, "MainPID")?;
    let explained = node1.run_ok(&format!(
        "pmigctl explain --json --copy-files --to node2 {UNIT}"
    ))?;
    ensure!(explained.contains("\"service-moves\""), "{explained}");

    let output = migrate(node1, "node2")?;
    ensure!(output.code == Some(exit::STILL_HERE), "{output}");
    ensure_runs(node1, node2, &pid).context("after a failure")?;
    let output = node1.run("pmigctl drain --to node2 --service redis-server")?;
    ensure!(output.success(), "{output}");
    ensure_runs(node2, node1, &pid).context("there")?;
    node1.run_ok("pmigctl undrain")?;

    let output = migrate(node2, "node1")?;
    ensure!(
        output.success() || output.code == Some(exit::IN_DOUBT),
        "{output}"
    );
    ensure_runs(node1, node2, &pid).context("back")?;

    // A process more that stays makes it no whole service; and systemd cares for it as before.
    let more =
        format!("sleep 600 & echo $! >/sys/fs/cgroup/system.slice/{UNIT}/cgroup.procs; echo $!");
    let more = node1.run_ok(&more)?;
    let parted = node1.run(&format!("pmigctl explain --json {pid}"))?;
    ensure!(parted.text().contains("\"service-parted\""), "{parted}");
    node1.run_ok(&format!("kill {more}; kill -KILL {pid}"))?;
    node1.wait_until(60, "redis-cli ping")?;
    ensure!(
        property(node1, "NRestarts")? == "1",
        "it was not started again"
    );
    stop_all(cluster)
}

/// What a service that manages its own groups does: each of its programs is in one.
const MANAGER: &str = "cd /sys/fs/cgroup$(cut -d: -f3 /proc/self/cgroup)
mkdir main work; echo $$ >main/cgroup.procs; echo +memory +pids >cgroup.subtree_control
echo 100M >work/memory.max; echo 7 >work/pids.max
sleep infinity &
echo $! >work/cgroup.procs; exec sleep infinity
";

fn groups(cluster: &Cluster) -> Result<()> {
    const LOOK: &str = "cd /sys/fs/cgroup/system.slice/groups.service; stat -c '%A %U %G %n' main work */cgroup.*
        cat cgroup.procs cgroup.subtree_control main/cgroup.procs work/cgroup.procs work/memory.max work/pids.max";
    const SERVICE: &str =
        "[Service]\\nExecStart=/bin/bash /shared/groups.sh\\nDelegate=yes\\nUser=nobody\\n";
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    install_all(cluster)?;
    for guest in cluster.guests() {
        guest.run_ok(&format!(
            "printf '{SERVICE}' >/run/systemd/system/groups.service; systemctl daemon-reload"
        ))?;
    }
    node1.run_ok(&format!(
        "cat >/shared/groups.sh <<'END'\n{MANAGER}END\nsystemctl start groups"
    ))?;
    node1.wait_until(
        30,
        "grep -q . /sys/fs/cgroup/system.slice/groups.service/work/cgroup.procs",
    )?;
    let before = node1.run_ok(LOOK)?;
    for (from, to, name) in [(node1, node2, "node2"), (node2, node1, "node1")] {
        from.run_ok_within(120, &format!("pmigctl migrate groups.service {name}"))?;
        // The last that only waited for it has ended.
        to.wait_until(30, "! pgrep -f [p]mig-placeholder")?;
        let after = to.run_ok(LOOK)?;
        same(&before, &after)?;
        to.run_ok("cd /sys/fs/cgroup/system.slice/groups.service; runuser -u nobody -- mkdir more; rmdir more")?;
    }
    node1.run_ok_within(60, "systemctl stop groups; rm /shared/groups.sh")?;
    stop_all(cluster)
}

/// Processes whose control group is neither a service's nor a container's.
fn limits(cluster: &Cluster) -> Result<()> {
    const BY_HAND: &str = "cd /sys/fs/cgroup; mkdir -p batch/job; echo +memory +pids +cpu | tee cgroup.subtree_control batch/cgroup.subtree_control
        cd batch/job; mkdir inner; echo 100M >memory.max; echo 30 >pids.max; echo 20000 50000 >cpu.max
        setsid bash -c 'echo $$ >cgroup.procs; exec sleep infinity' </dev/null >/dev/null 2>&1 & echo PID $!";
    const SCOPE: &str = "setsid systemd-run --scope --unit job --property MemoryMax=100M --property TasksMax=30 --property CPUQuota=40% \
            sleep infinity </dev/null >/dev/null 2>&1 & echo PID $!";
    const NAMES: [&str; 2] = ["node1", "node2"];
    install_all(cluster)?;
    for (start, place) in [(BY_HAND, "batch/job"), (SCOPE, "system.slice/job.scope")] {
        let node1 = cluster.guest(0);
        let started = node1.run_ok(start)?;
        let pid = started.split_whitespace().last().unwrap_or_default();
        node1.wait_until(30, &format!("grep -q {place} /proc/{pid}/cgroup"))?;
        let look = format!(
            "cat /proc/{pid}/cgroup; cd /sys/fs/cgroup/{place}; ls -d inner; cat memory.max pids.max cpu.max cgroup.procs
             systemctl show --property MemoryMax,TasksMax,CPUQuotaPerSecUSec job.scope"
        );
        let before = node1.run(&look)?.text();
        for (from, to) in [(0, 1), (1, 0)] {
            let (here, there) = (cluster.guest(from), cluster.guest(to));
            let told =
                here.run_ok_within(120, &format!("pmigctl migrate --json {pid} {}", NAMES[to]))?;
            ensure!(told.contains("\"cgroup-moves\""), "{told}");
            let is_as_before = || -> Result<bool> { Ok(there.run(&look)?.text() == before) };
            let end = std::time::Instant::now() + std::time::Duration::from_secs(30);
            while !is_as_before()? {
                let now = there.run(&look)?.text();
                ensure!(
                    std::time::Instant::now() < end,
                    "there was\n{before}\nand is\n{now}"
                );
            }
            // The group that somebody has made by hand is still his.
            let is_left = here
                .run(&format!("[ -d /sys/fs/cgroup/{place} ]"))?
                .success();
            ensure!(
                is_left == (from == 0 && place == "batch/job"),
                "{place} is left: {is_left}"
            );
        }
        if place == "batch/job" {
            let parted = node1.run(&format!(
                "cd /sys/fs/cgroup/{place}; echo threaded >inner/cgroup.type; pmigctl explain --json {pid}"
            ))?;
            ensure!(parted.text().contains("\"cgroup-kind\""), "{parted}");
        }
        node1.run_ok(&format!(
            "kill {pid}; while [ -d /proc/{pid} ]; do sleep 0.1; done"
        ))?;
    }
    cluster
        .guest(0)
        .run_ok("cd /sys/fs/cgroup; rmdir batch/job/inner batch/job batch")?;
    stop_all(cluster)
}

/// Others may restart the guests, and start agents of their own.
fn stop_all(cluster: &Cluster) -> Result<()> {
    for guest in cluster.guests() {
        let script =
            format!("systemctl stop {UNIT}; systemctl disable --now pmig-drain pmig-agent && rm -f /var/lib/redis/dump.rdb");
        guest.run_ok_within(60, &script)?;
    }
    Ok(())
}

fn whatever_is_there(cluster: &Cluster) -> Result<()> {
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    install_all(cluster)?;
    node1.run_ok_within(60, &format!("systemctl start {UNIT}"))?;
    node1.wait_until(30, "redis-cli ping")?;

    // As a service does whose number somebody else has there.
    let pid: u32 = property(node1, "MainPID")?.parse()?;
    take_pid(node2, pid)?;
    node2.run_ok(
        "mkdir -p /etc/logrotate.d; echo 'pkill -F /var/lib/redis/own.pid' >/etc/logrotate.d/own",
    )?;
    let output = migrate(node1, "node2")?;
    node2.run_ok("rm /etc/logrotate.d/own")?;
    ensure!(
        !output.success() && output.text().contains("\"pid-published\""),
        "{output}"
    );
    let output = migrate(node1, "node2")?;
    ensure!(output.success(), "{output}");
    node2.run_ok("redis-cli ping")?;
    let output = migrate(node2, "node1")?;
    ensure!(output.success(), "{output}");
    let back: u32 = property(node1, "MainPID")?.parse()?;
    ensure!(back == pid, "it has come back as {back}");
    node1.run_ok("redis-cli ping")?;
    // systemd is its parent there too, and so notices a crash.
    let output = migrate(node1, "node2")?;
    ensure!(output.success(), "{output}");
    let main = property(node2, "MainPID")?;
    node2.run_ok(&format!(
        "grep -qP '^NSpid:\\t{main}\\t{pid}$' /proc/{main}/status && grep -qP '^PPid:\\t1$' /proc/{main}/status && kill -KILL {main}"
    ))?;
    node2.wait_until(60, &format!(
        "[ $(systemctl show -P NRestarts {UNIT}) = 1 ] && systemctl is-active {UNIT} && journalctl --unit {UNIT} | grep -q \"Failed with result 'signal'\""
    ))?;
    let output = migrate(node2, "node1")?;
    ensure!(output.success(), "{output}");
    node2.run_ok("pkill -x sleep")?;

    // As a service does that has PIDs of its own.
    const SETTING: &str = "/run/systemd/system/redis-server.service.d/pids.conf";
    for guest in [node1, node2] {
        guest.run_ok(&format!(
            "mkdir -p $(dirname {SETTING}) && printf '[Service]\\nPrivatePIDs=yes\\n' >{SETTING} && systemctl daemon-reload"
        ))?;
    }
    node1.run_ok_within(60, &format!("systemctl restart {UNIT}"))?;
    let output = migrate(node1, "node2")?;
    ensure!(output.success(), "{output}");
    let main = property(node2, "MainPID")?;
    node2.run_ok(&format!(
        "redis-cli ping; grep -qP '^NSpid:\\t{main}\\t1$' /proc/{main}/status"
    ))?;
    node2.run_ok_within(60, &format!("systemctl stop {UNIT}"))?;
    for guest in [node1, node2] {
        guest.run_ok(&format!("rm {SETTING} && systemctl daemon-reload"))?;
    }

    // Where the same service runs already, it is refused.
    node1.run_ok_within(120, &format!("pmigctl set-aside --take-back {UNIT}"))?;
    for guest in [node1, node2] {
        guest.run_ok_within(60, &format!("systemctl start {UNIT}"))?;
    }
    let taken = node1.run(&format!(
        "pmigctl explain --json --copy-files --to node2 {UNIT}"
    ))?;
    ensure!(taken.text().contains("service-unavailable"), "{taken}");
    stop_all(cluster)
}
