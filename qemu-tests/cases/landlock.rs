// SPDX-License-Identifier: GPL-2.0
//! Landlock domains.

use anyhow::Result;
use qemu_tests::Case;
use qemu_tests::Cluster;

use crate::cases::workload::agents;
use crate::cases::workload::is_refused;
use crate::cases::workload::migrate;
use crate::cases::workload::Workload;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new("landlock_domains_move: shared and nested domains allow and forbid the same, there and back", domains).shares_agents(),
        Case::new("landlock_rules_need_their_paths: a rule needs a path on both hosts, and one for a deleted file allows nothing", paths).shares_agents(),
        Case::new("landlocked_xz_moves: xz, which confines itself, moves and goes on", xz).thorough(),
    ]
}

pub(super) fn domains(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let workload = Workload::start(cluster.guest(0), "landlock_domains.py")?;
    migrate(cluster, &agents, &workload, 0, 1)?;
    let checked = format!("grep -q -e 'CHECKED node2' -e FAIL {}", workload.log);
    cluster.guest(1).wait_until(20, &checked)?;
    workload.ensure_unharmed(cluster.guest(1))?;
    migrate(cluster, &agents, &workload, 1, 0)?;
    workload.finish(cluster.guest(0)).map(drop)
}

fn paths(cluster: &Cluster) -> Result<()> {
    const TOP: &str = "/var/tmp/landlock";
    let agents = agents(cluster)?;
    let (source, destination) = (cluster.guest(0), cluster.guest(1));
    let create =
        format!("mkdir -p {TOP}/directory && cd {TOP} && touch directory/file file deleted");
    source.run_ok(&create)?;
    let workload = Workload::start(source, &format!("landlock_paths.py top={TOP}"))?;
    let arguments = format!("{} node2", workload.pid);

    // Without dentries, a file handle still leads to the path of a directory, but not to that of a file.
    let inode = source.run_ok(&format!(
        "stat -c %i {TOP}/file; sync; echo 2 >/proc/sys/vm/drop_caches"
    ))?;
    let inode = format!("inode {} ", inode.trim());
    is_refused(&agents, 0, &arguments, &["landlock-rule", &inode])?;

    source.run_ok(&format!("stat {TOP}/file"))?;
    let missing = format!("{TOP}/directory (a Landlock rule)");
    is_refused(&agents, 0, &arguments, &["file-missing", &missing])?;

    destination.run_ok(&create)?;
    migrate(cluster, &agents, &workload, 0, 1)?;
    workload.finish(destination)?;
    for guest in [source, destination] {
        guest.run_ok(&format!("rm -r {TOP}"))?;
    }
    Ok(())
}

fn xz(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (source, destination) = (cluster.guest(0), cluster.guest(1));
    let pid = source.start("sh -c 'exec xz </dev/urandom >/dev/null'", "/dev/null")?;
    // It confines itself before it reads.
    let read = format!("$(sed -n 's/^rchar: //p' /proc/{pid}/io)");
    source.wait_until(20, &format!("[ {read} -gt 200000 ]"))?;
    let report: serde_json::Value = serde_json::from_str(&agents.migrate(0, pid, 1)?)?;
    let there = &report["destination_pid"];
    let used = format!("$(cut -d ' ' -f 14 /proc/{there}/stat)");
    let before = destination.run_ok(&format!("grep -qx xz /proc/{there}/comm && echo {used}"))?;
    destination.wait_until(20, &format!("[ {used} -gt {} ]", before.trim()))?;
    destination.run_ok(&format!("kill {there}"))?;
    destination.wait_until(20, &format!("[ ! -e /proc/{there} ]"))
}
