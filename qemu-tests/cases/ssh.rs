// SPDX-License-Identifier: GPL-2.0

//! Two hosts that know nothing of each other but a login.

use std::time::Duration;

use anyhow::ensure;
use anyhow::Result;
use qemu_tests::agents::MODULE;
use qemu_tests::agents::PORT;
use qemu_tests::agents::TOOL;
use qemu_tests::command::Running;
use qemu_tests::Case;
use qemu_tests::Cluster;
use qemu_tests::Guest;

use crate::cases::refusals::exit;
use crate::cases::workload::Workload;

const PATIENCE: Duration = Duration::from_secs(40);

/// Only the tool is told where the key is, not pmig's agent.
const KEY: &str = "SSH_AUTH_SOCK=/tmp/keys";

/// Where sudo finds the tool, and what allows it.
const LINK: &str = "/usr/local/sbin/pmigctl";
const SUDOERS: &str = "/etc/sudoers.d/pmig";

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "ssh_needs_no_cluster: hosts without a cluster move a process by ssh",
            once,
        )
        .timeout(120),
        Case::new(
            "ssh_recovers_and_drains: hosts without a cluster move processes, settle doubts and drain by ssh",
            by_ssh,
        )
        .timeout(300)
        .thorough(),
    ]
}

fn agent(guest: &Guest, options: &str) -> Result<Running> {
    let mut agent = guest.spawn(&format!("exec {TOOL} agent --peer-timeout 20 {options}"))?;
    agent.wait_for_line("the agent is ready", PATIENCE)?;
    Ok(agent)
}

/// Loads the module and starts sshd in both guests, and gives the first one an ssh-agent with a key for them.
fn prepare(cluster: &Cluster) -> Result<()> {
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    node1.run_ok(&format!(
        "ssh-keygen -q -t ed25519 -N '' -f /shared/key && ssh-agent -a /tmp/keys && {KEY} ssh-add /shared/key"
    ))?;
    for guest in [node1, node2] {
        guest.run_ok(&format!(
            "insmod {MODULE} && mkdir -p -m 755 /run/sshd /root/.ssh && echo 'StrictHostKeyChecking no' >/root/.ssh/config &&
            /usr/sbin/sshd -o StrictModes=no -o AuthorizedKeysFile=/shared/key.pub -o SetEnv=PATH=/pmig:$PATH &&
            until ss -Htln | grep -q ':22 '; do sleep 0.1; done"
        ))?;
    }
    node2
        .run_ok("cp -p /shared/key /root/.ssh/id_ed25519")
        .map(drop)
}

fn once(cluster: &Cluster) -> Result<()> {
    prepare(cluster)?;
    let _agents = cluster.in_each_guest(|_, guest| agent(guest, ""))?;
    let workload = Workload::start(cluster.guest(0), "anon_memory large=2")?;
    let command = format!("{KEY} {TOOL} migrate {} root@node2", workload.pid);
    cluster.guest(0).run_ok(&command)?;
    workload.ensure_only_in(cluster, 1)?;
    workload.finish(cluster.guest(1))?;

    // A supervisor would start a second copy, unless the user says that it may.
    let told = cluster.guest(0).run_ok(&format!(
        "cd /; sleep 999 </dev/null >/dev/null 2>&1 &
        until grep -qx sleep /proc/$!/comm; do :; done
        {KEY} {TOOL} migrate $! root@node2 2>&1; echo refused with $?.
        {KEY} {TOOL} migrate --home=never $! root@node2 && wait $!; echo ended with $?."
    ))?;
    for text in ["[parent-waits]", "refused with 4.", "ended with 137."] {
        ensure!(told.contains(text), "{told}");
    }
    cluster.guest(1).run_ok("pkill -fx 'sleep 999'")?;
    cluster
        .in_each_guest(|_, guest| guest.run_ok("rm -r /root/.ssh"))
        .map(drop)
}

fn by_ssh(cluster: &Cluster) -> Result<()> {
    prepare(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let workload = Workload::start(node1, "anon_memory large=4")?;
    let pid = workload.pid;
    let migrate = format!("{TOOL} migrate {pid} root@node2");
    let fails = |before: &str, code: i32, text: &str| {
        let told = node1.run(&format!("{before} {migrate}"))?;
        ensure!(
            told.code == Some(code) && told.errors().contains(text),
            "{told}"
        );
        Ok(())
    };

    let told = node1.run(&format!("{TOOL} drain --json node2 --to node1"))?;
    ensure!(
        told.code == Some(exit::UNREACHABLE) && told.text().contains("cannot-connect"),
        "{told}"
    );

    let doomed = agent(node1, "--fault source:commit:kill")?;
    fails("", exit::UNREACHABLE, "ssh cannot log in")?;
    fails(KEY, exit::UNREACHABLE, "no agent runs")?;
    let _second = agent(node2, "")?;
    node2.run_ok(&format!("! ss -Htln | grep ':{PORT} '"))?;
    let told = node1.run(&format!("{TOOL} migrate {pid} node2"))?;
    ensure!(
        told.code == Some(exit::PERMISSION) && told.errors().contains("pmigctl trust init"),
        "{told}"
    );
    fails("runuser -u nobody --", exit::PERMISSION, "only root")?;

    // The destination holds a copy, and has no way to ask what has become of the other one.
    fails(KEY, exit::IN_DOUBT, "went away")?;
    doomed.wait(PATIENCE)?;
    node2.wait_until(30, &format!("{TOOL} status | grep -q '^in doubt'"))?;
    let first = agent(node1, "")?;

    for strategy in ["pre-copy", "post-copy"] {
        node1.run_ok(&format!("{KEY} {migrate} --strategy {strategy}"))?;
        workload.ensure_only_in(cluster, 1)?;
        workload.wait_for_beat(node2)?;
        node1.run_ok(&format!(
            "{KEY} {TOOL} drain node2 --to root@node1 --pid {pid}"
        ))?;
        workload.ensure_only_in(cluster, 0)?;
    }

    // Somebody else than root needs sudo.
    let by_user = format!("{KEY} {TOOL} migrate {pid} user@node2");
    let told = node1.run(&by_user)?;
    ensure!(
        told.code == Some(exit::UNREACHABLE) && told.errors().contains("sudo: "),
        "{told}"
    );
    node2.run_ok(&format!(
        "ln -s {TOOL} {LINK} && echo 'user ALL=NOPASSWD: {LINK}' >{SUDOERS}"
    ))?;
    node1.run_ok(&by_user)?;
    workload.ensure_only_in(cluster, 1)?;
    node1.run_ok(&format!(
        "{KEY} {TOOL} drain user@node2 --to root@node1 --pid {pid}"
    ))?;
    workload.ensure_only_in(cluster, 0)?;
    node2.run_ok(&format!("rm {LINK} {SUDOERS}"))?;

    // A drain ends with who has asked for it.
    first.signal(libc::SIGTERM)?;
    first.wait(PATIENCE)?;
    let mut first = agent(node1, "--fault source:transfer:delay=100000")?;
    node1.run_ok(&format!("{KEY} {migrate} --dry-run"))?;
    let _drain = node2.spawn(&format!(
        "{TOOL} drain --json node1 --to root@node2 --pid {pid}"
    ))?;
    first.wait_for_line("a fault was asked for here", PATIENCE)?;
    node2.run_ok("pkill -INT -f '^ssh.*--here'")?;
    first.wait_for_line("cancelled", PATIENCE)?;
    ensure!(workload.wait_for_one_copy(cluster)? == 0);

    // The login breaks when the source has decided and still has the memory. Its agent has no key, and waits for the next login.
    first.signal(libc::SIGTERM)?;
    first.wait(PATIENCE)?;
    let doomed = agent(node1, "--fault source:commit:end:kill")?;
    node1.run(&format!("{KEY} {migrate} --strategy post-copy"))?;
    doomed.wait(PATIENCE)?;
    node1.run_ok("ssh -S /run/pmig/ssh-%C -O exit root@node2")?;
    let _first = agent(node1, "")?;
    node1.wait_until(30, &format!("{TOOL} status | grep -q 'Permission denied'"))?;
    node1.run(&format!("{KEY} {migrate} --dry-run"))?;
    ensure!(workload.wait_for_one_copy(cluster)? == 1);
    workload.finish(node2)?;
    for guest in [node1, node2] {
        guest.wait_until(30, &format!("{TOOL} status"))?;
        guest.run_ok("rm -r /root/.ssh")?;
    }
    Ok(())
}
