// SPDX-License-Identifier: GPL-2.0

//! A login node that is rebooted while users' jobs run.

use std::time::Duration;

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::Case;
use qemu_tests::Cluster;
use qemu_tests::Guest;
use qemu_tests::Running;

use crate::cases::drain::install;
use crate::cases::workload::PROGRAMS;

const PATIENCE: Duration = Duration::from_secs(120);
/// Saves the volatile journal after the sessions have stopped.
const KEEP_JOURNAL: &str = "systemd-run --quiet --unit keep-journal -p RemainAfterExit=yes -p Before=systemd-logind.service \
    -p ExecStop='journalctl -o short-monotonic' -p StandardOutput=file:/root/journal true";
/// The jobs besides the one in the foreground, each known by the argument of its `sleep`.
const JOBS: [&str; 5] = [
    "setsid -f sleep 9001 </dev/null >/dev/null 2>&1",
    "tmux new-session -d 'sleep 9002'",
    "systemd-run --user --quiet sleep 9003",
    "nohup sleep 9004 &",
    "sleep 9005 &",
];

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "home_login_outlives_a_reboot: the six jobs of a login outlive a reboot of their host, and its terminal can be attached",
            six_jobs,
        )
        .systemd()
        .spoils()
        .timeout(400),
        Case::new(
            "home_users: the jobs of six users outlive a reboot of their host, and each attaches to his terminal",
            six_users,
        )
        .systemd()
        .spoils()
        .thorough()
        .timeout(900),
    ]
}

/// Installs pmig so that a shutdown drains the first guest.
fn prepare(cluster: &Cluster) -> Result<()> {
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    cluster.with_trust()?;
    install(
        node1,
        "PMIG_DRAIN_TO=node2\nPMIG_DRAIN_OPTIONS=--copy-files\n",
    )?;
    // Without the module's package, whose depmod takes up to a minute under emulation.
    node2.run_ok_within(
        90,
        "{ test -d /sys/module/pmig || insmod /pmig/pmig.ko; } && dpkg --install /pmig/packages/pmig_*.deb",
    )?;
    node2.wait_until(60, "pmigctl status")?;
    // Either may stop first. This way no agent is left when the deputies get their SIGTERM.
    node1.run_ok(
        "mkdir -p /run/systemd/system/session-.scope.d && \
        printf '[Unit]\\nBefore=pmig-agent.service\\n' >/run/systemd/system/session-.scope.d/order.conf && \
        systemctl daemon-reload",
    )?;
    node1.run_ok(KEEP_JOURNAL)?;
    node1.run_ok("ssh-keygen -q -t ed25519 -N '' -f /tmp/key && systemctl start ssh")?;
    Ok(())
}

/// Logs in, and starts `jobs` and one in the foreground.
fn log_in(guest: &Guest, user: &str, jobs: &[&str]) -> Result<Running> {
    let script = format!(
        "install -d -o {user} ~{user}/.ssh && install -o {user} /tmp/key.pub ~{user}/.ssh/authorized_keys && \
         exec ssh -tt -q -i /tmp/key -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null {user}@localhost"
    );
    let command = guest.command(["/bin/bash", "-c", &script]);
    let mut login = command.piped_input().spawn()?;
    let jobs = format!("{}\n{PROGRAMS}/home_job.py ticks\n", jobs.join("\n"));
    login.write(format!("mkdir work; cd work\n{jobs}").as_bytes())?;
    login.wait_for_line("tick 2.", PATIENCE)?;
    Ok(login)
}

/// Reboots the first guest. Afterwards the jobs on the second have only its files, and `check` succeeds there.
fn reboot(cluster: &Cluster, check: &str) -> Result<()> {
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    node1.reboot_wait()?;
    let whole = node1.run_ok("cat /root/journal")?;
    std::fs::write(cluster.logs().join("node1.journal"), whole)?;
    let journal = node1.run_ok("grep -v time_us /root/journal | tail -200")?;
    ensure!(
        journal.contains("Stopped session-") && !journal.contains("Stopping timed out"),
        "a deputy has held up the shutdown\n{journal}"
    );
    let told = || {
        format!(
            "{journal}\n{:?}",
            node2.run_ok("ps -ef | tail -30; pmigctl ties")
        )
    };
    node2
        .wait_until(60, "pmigctl --json ties | python3 -c 'import json, sys; all = json.load(sys.stdin)[\"relays\"]; \
            assert all and not [one for one in all if one[\"ties\"] != [\"files\"] or not one[\"connected\"]]'")
        .with_context(told)?;
    node2.run_ok(check).with_context(told).map(drop)
}

/// Has a user attach to his job in the foreground, talk to it and end it.
fn attach(guest: &Guest, user: &str) -> Result<()> {
    let pid = guest.run_ok(&format!("pgrep -u {user} -x home_job.py"))?;
    let attach = format!("exec script -qec 'setpriv --reuid {user} --regid {user} --init-groups /usr/sbin/pmigctl attach {pid}' /dev/null");
    let mut terminal = guest
        .command(["/bin/bash", "-c", &attach])
        .piped_input()
        .spawn()?;
    terminal.wait_for_line("tick ", PATIENCE)?;
    terminal.write(b"again\n")?;
    terminal.wait_for_line("got again on node2, tty True", PATIENCE)?;
    terminal.write(b"\x03")?;
    terminal.wait_for_line("detached: the process has ended", PATIENCE)?;
    Ok(())
}

fn six_jobs(cluster: &Cluster) -> Result<()> {
    prepare(cluster)?;
    let login = log_in(cluster.guest(0), "user", &JOBS)?;
    let has_all = "[ $(pgrep -u user -cfx '(/usr/bin/)?sleep 900[1-5]') = 5 ]";
    cluster.guest(0).wait_until(60, has_all)?;
    login.leave()?;
    reboot(cluster, &format!("{has_all} && ! pgrep -u user sshd"))?;
    attach(cluster.guest(1), "user")
}

fn six_users(cluster: &Cluster) -> Result<()> {
    prepare(cluster)?;
    let users: Vec<String> = (1..=6).map(|number| format!("user{number}")).collect();
    for (uid, user) in (1001..).zip(&users) {
        let add = format!("useradd --uid {uid} --create-home --shell /bin/bash {user}");
        cluster.in_each_guest(|_, guest| guest.run_ok(&add))?;
        log_in(cluster.guest(0), user, &[])?.leave()?;
    }
    reboot(cluster, "[ $(pgrep -cx home_job.py) = 6 ]")?;
    users
        .iter()
        .try_for_each(|user| attach(cluster.guest(1), user))
}
