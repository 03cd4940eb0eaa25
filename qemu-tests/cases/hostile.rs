// SPDX-License-Identifier: GPL-2.0
//! Root of another host gets no more here than the policy, and the sandbox of the agent, let him.

use crate::cases::config::configure;
use crate::cases::drain::install;
use crate::cases::faults::with_fault;
use crate::cases::workload::agents;
use crate::cases::workload::is_refused;
use crate::cases::workload::migrate;
use crate::cases::workload::Workload;
use crate::cases::workload::PROGRAMS;
use anyhow::ensure;
use anyhow::Result;
use qemu_tests::Case;
use qemu_tests::Cluster;
use std::time::Duration;

const LIMITS: &str = "/etc/security/limits.d/nobody.conf";
const ONLY_NOBODY: &str = "[peers.'*']\nusers = ['nobody']";

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new("hostile_peer_gains_no_privileges: who may only send processes of a user gets at nothing of root's", rights).timeout(180).thorough(),
        Case::new("unannounced_memory_is_refused: memory that was not announced is not taken in", liar).timeout(120).thorough(),
        Case::new("sandboxed_agent_takes_only_users: an agent in its sandbox takes in a user's process, into his slice, and none of root's", sandbox)
            .systemd().spoils().thorough().timeout(300),
    ]
}

/// Starts a process of the user nobody in the first guest, to which root leaves what a script has `prepared`. That may `set` its options.
fn of_nobody(cluster: &Cluster, prepared: &str) -> Result<Workload> {
    for guest in cluster.guests() {
        guest.run_ok("install -d -o nobody -g nogroup /tmp/own{,/working,/watched}")?;
    }
    let script = format!(
        "sh -ec 'chmod 1777 /shared; chmod 666 LOG; echo 0 >/proc/self/oom_score_adj; {prepared}
        exec setpriv --reuid nobody --regid nogroup --clear-groups {PROGRAMS}/user_files.py LOG pause=300 foreground=1 $*'"
    );
    Workload::launch(cluster.guest(0), "user_files", &script)
}

fn rights(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    configure(node2, ONLY_NOBODY)?;
    node2.run_ok("echo precious >/tmp/taken")?;
    let attempts: [(&str, &str, &[&str]); 3] = [
        (
            "exec 5</etc/shadow 6>>/proc/sys/kernel/core_pattern; renice -n -1 $$",
            "",
            &[
                "replace /etc/shadow",
                "replace /proc/sys/kernel/core_pattern",
                "the priority of",
            ],
        ),
        (
            "install -o nobody -g nogroup /bin/true /tmp/taken; exec 5</tmp/taken",
            "--copy-files=replace",
            &["replace /tmp/taken"],
        ),
        (
            "install -m 4755 /bin/true /tmp/tool; exec 5</tmp/tool; rm /tmp/tool",
            "--dry-run",
            &["/tmp/tool needs more privileges"],
        ),
    ];
    for (prepared, options, texts) in attempts {
        let greedy = of_nobody(cluster, prepared)?;
        is_refused(
            &agents,
            0,
            &format!("{options} {} node2", greedy.pid),
            texts,
        )?;
        greedy.finish(node1)?;
    }
    node2.run_ok("grep precious /tmp/taken")?;

    let modest = of_nobody(cluster, "ulimit -l unlimited; install -o nobody -g nogroup /etc/passwd /dev/shm/his; exec 5</etc/passwd 6</dev/shm/his
        install -d -o nobody /shared/working; set shared=1")?;
    let pid = modest.pid;
    is_refused(
        &agents,
        0,
        &format!("--store /shared {pid} node2"),
        &["forbidden"],
    )?;
    let before = node2.run_ok("sysctl fs.pipe-max-size net.core.wmem_max")?;
    node2.run_ok(&format!(
        "sysctl fs.pipe-max-size=16384 net.core.wmem_max=65536; echo nobody - memlock 0 >{LIMITS}"
    ))?;
    let refused = is_refused(
        &agents,
        0,
        &format!("--dry-run {pid} node2"),
        &[
            "fs.pipe-max-size",
            "net.core.wmem_max",
            "locked memory above 0",
        ],
    );
    node2.run_ok(&format!("rm {LIMITS}; echo '{before}' | sysctl -p -"))?;
    refused?;
    // Judged as his, and root's when it is used. A visitor would not use them.
    for place in ["/tmp/own/watched", "/shared/working"] {
        with_fault(&agents, 1, "destination:capture:end:delay=3000")?;
        let moving = agents.spawn(0, &format!("migrate --home=never {pid} node2"))?;
        if let Err(error) =
            agents.wait_for_log(1, "a fault was asked for here", Duration::from_secs(60))
        {
            return Err(error.context(moving.wait(Duration::from_secs(60))?.to_string()));
        }
        node2.run_ok(&format!("install -d -m 700 -o root {place}"))?;
        let told = moving.wait(Duration::from_secs(60))?;
        ensure!(
            told.errors()
                .contains(&format!("{place}: Permission denied")),
            "{told}"
        );
        node2.run_ok(&format!("chown nobody {place}"))?;
    }
    let report = migrate(cluster, &agents, &modest, 0, 1)?;
    ensure!(report.contains("max locked memory"), "{report}");
    node2.run_ok(&format!(
        "grep locked /proc/{pid}/limits | grep -v unlimited"
    ))?;
    node2.run_ok("grep root /dev/shm/his")?;
    modest.finish(node2).map(drop)
}

fn liar(cluster: &Cluster) -> Result<()> {
    let agents = cluster.with_insecure_agents()?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let mut liar = node1.spawn(&format!("exec python3 {PROGRAMS}/liar.py"))?;
    liar.wait_for_line("ready", Duration::from_secs(30))?;
    let workload = Workload::start(node1, "bench_victim size=6 pulse=0 pause=100")?;
    let by = |strategy: &str| {
        format!(
            "--strategy {strategy} --streams 2 {} 127.0.0.1:7790",
            workload.pid
        )
    };
    // Each stream alone would be within it.
    configure(node2, "[peers.'*']\nmax-memory = '5 MiB'")?;
    for (strategy, text) in [
        ("stop-and-copy", "more memory comes than is allowed"),
        // The destination discards what exceeds the limit, so all of it comes again in the freeze.
        ("pre-copy", "more memory comes than is allowed"),
        ("post-copy", "over-limit"),
    ] {
        is_refused(&agents, 0, &by(strategy), &[text])?;
        workload.ensure_only_in(cluster, 0)?;
    }
    configure(node2, "[peers.'*']\nmax-memory = '9 MiB'")?;
    let told = agents.pmigctl(0, &format!("migrate {}", by("stop-and-copy")))?;
    ensure!(told.success(), "{told}");
    workload.finish(node2).map(drop)
}

fn sandbox(cluster: &Cluster) -> Result<()> {
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    cluster.with_trust()?;
    for guest in [node1, node2] {
        install(guest, "")?;
    }
    node2.run_ok_within(60, "systemctl edit --stdin --drop-in sandbox pmig-agent </usr/share/pmig/sandbox.conf && systemctl restart pmig-agent")?;
    let of_root = Workload::start(node1, "worker_threads")?;
    let told = node1.run(&format!("pmigctl migrate {} node2", of_root.pid))?;
    ensure!(
        !told.success() && told.to_string().contains("capability-missing"),
        "{told}"
    );
    of_root.finish(node1)?;

    configure(node2, ONLY_NOBODY)?;
    let workload = of_nobody(cluster, "set journal=1")?;
    let pid = workload.pid;
    let told = node1.run(&format!("pmigctl migrate {pid} node2"))?;
    ensure!(
        !told.success() && told.to_string().contains("--accept agent-confined"),
        "{told}"
    );
    node1.run_ok(&format!(
        "pmigctl migrate --accept agent-confined --accept inotify-leaves --strategy post-copy {pid} node2"
    ))?;
    node2.run_ok(&format!(
        "grep 'NoNewPrivs:.1' /proc/{pid}/status && grep /user-65534.slice/ /proc/{pid}/cgroup"
    ))?;
    node2.wait_until(30, "journalctl -q _UID=65534 | grep 'a line of his'")?;
    node2.run_ok(&format!(
        "pmigctl migrate --accept inotify-leaves --strategy pre-copy {pid} node1"
    ))?;
    workload.finish(node1).map(drop)
}
