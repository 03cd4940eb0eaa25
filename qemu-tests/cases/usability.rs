// SPDX-License-Identifier: GPL-2.0
//! What users type, and what they read.

use anyhow::ensure;
use anyhow::Result;
use qemu_tests::agents::TOOL;
use qemu_tests::Case;
use qemu_tests::Cluster;
use qemu_tests::Guest;
use serde_json::Value;

use crate::cases::refusals::exit;
use crate::cases::workload::agents;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "usability: hosts and users are looked up through NSS modules, and a typo ends no agent",
            name_services,
        ),
        Case::new(
            "usability: a program is moved by its name; refusals come with remedies, and phases with -v",
            texts,
        ),
    ]
}

/// Starts `sleep` under another name, by way of the command `prefix`.
fn sleeper(guest: &Guest, prefix: &str, name: &str) -> Result<u32> {
    let command = format!("{prefix} bash -c 'exec -a {name} sleep 1000 >/dev/null 2>&1'");
    let pid = guest.start(&command, "/dev/null")?;
    guest.wait_until(20, &format!("grep -qx sleep /proc/{pid}/comm"))?;
    Ok(pid)
}

fn name_services(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    let pid = sleeper(node1, "env -C / setpriv --reuid 4711", "job")?;
    for command in ["nodes typo".to_owned(), format!("migrate {pid} typo")] {
        let told = agents.pmigctl(0, &command)?;
        let is_named = told.to_string().contains("unknown-host");
        ensure!(
            told.code == Some(exit::UNREACHABLE) && is_named,
            "{command}: {told}"
        );
    }
    let told = agents.pmigctl(0, "drain --user typo")?;
    ensure!(
        told.code == Some(exit::USAGE) && told.errors().contains("no user `typo`"),
        "{told}"
    );

    // Only nss-myhostname knows _gateway, and only nss-systemd the user.
    node1.run_ok(&format!(
        r#"ip route add default via {} && mkdir -p /run/userdb &&
        echo '{{"userName": "carol", "uid": 4711, "gid": 4711}}' >/run/userdb/carol.user"#,
        cluster.guest(1).address()
    ))?;
    let told = agents.pmigctl(0, "drain --json --user carol --to _gateway");
    node1.run_ok("ip route del default; rm /run/userdb/carol.user")?;
    let told = told?;
    ensure!(told.success(), "{told}");
    let report: Value = serde_json::from_slice(&told.stdout)?;
    ensure!(report["moved"] == 1, "{told}");
    cluster.guest(1).run_ok("pkill -x -u 4711 sleep")?;
    Ok(())
}

fn texts(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));

    // Its directory is on one host only.
    node1.run_ok("mkdir /var/tmp/only-here")?;
    let twin = sleeper(node1, "env -C /var/tmp/only-here", "napper")?;
    for verb in ["migrate", "migrate --dry-run", "explain"] {
        let host = if verb == "explain" {
            "--home=never --to node2"
        } else {
            "--home=never node2"
        };
        let told = agents.pmigctl(0, &format!("{verb} napper {host}"))?;
        let text = told.text() + &told.errors();
        let lines: Vec<&str> = text.lines().skip(1).collect();
        let is_right = matches!(
            lines.as_slice(),
            ["Refusals:", lost, remedy, missing, second, rest @ ..]
                if [lost, missing].iter().all(|line| line.contains("/var/tmp/only-here"))
                    && [remedy, second].iter().all(|line| line.starts_with("    → "))
                    && rest.first().is_none_or(|title| *title == "Notes:")
        );
        ensure!(
            told.code == Some(exit::NOT_MOVABLE) && is_right,
            "{verb}: {told}"
        );
    }

    let pid = sleeper(node1, "", "napper")?;
    let told = agents.pmigctl(0, "migrate napper node2")?;
    let errors = told.errors();
    let is_listed = |pid: u32| {
        errors
            .lines()
            .any(|line| line.starts_with(&format!("  {pid} ")))
    };
    ensure!(
        told.code == Some(exit::USAGE) && is_listed(pid) && is_listed(twin),
        "{told}"
    );
    node1.run_ok(&format!("kill {twin}; rmdir /var/tmp/only-here"))?;
    node1.wait_until(20, &format!("[ ! -d /proc/{twin} ]"))?;

    // The limit of a cgroup that stays here concerns this process.
    let told = node1.run(&format!(
        "cd /sys/fs/cgroup && echo +memory >cgroup.subtree_control && mkdir small && echo 1G >small/memory.max &&
        echo {pid} >small/cgroup.procs && echo $$ >small/cgroup.procs && {TOOL} migrate --dry-run napper node2
        echo {pid} >cgroup.procs; echo $$ >cgroup.procs; rmdir small"
    ))?;
    let text = told.text();
    let notes = text.split_once("Notes:\n").unwrap_or_default().1;
    ensure!(
        notes.lines().count() == 1 && notes.contains("small/memory.max"),
        "{told}"
    );

    let told = agents.pmigctl(0, "migrate --timeout 1m30s napper node2")?;
    let text = told.text();
    let words: Vec<&str> = text
        .lines()
        .filter_map(|line| line.split_whitespace().next())
        .collect();
    ensure!(
        words == [&pid.to_string(), "downtime", "total"] && told.stderr.is_empty(),
        "{told}"
    );
    node2.run_ok(&format!("grep -q ^napper /proc/{pid}/cmdline"))?;

    let told = agents.pmigctl(1, "migrate -v napper node1")?;
    for word in ["downtime", "phases", "rebuild"] {
        ensure!(
            told.success() && told.text().contains(word),
            "{word}: {told}"
        );
    }
    node1.run_ok(&format!("kill {pid}"))?;
    Ok(())
}
