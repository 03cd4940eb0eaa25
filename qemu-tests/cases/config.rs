// SPDX-License-Identifier: GPL-2.0

//! What administrators set in `/etc/pmig/pmig.toml` holds, from the next migration on.

use anyhow::ensure;
use anyhow::Result;
use qemu_tests::Case;
use qemu_tests::Cluster;
use qemu_tests::Guest;

use crate::cases::sockets::SERVICE;
use crate::cases::workload::agents;
use crate::cases::workload::migrate;
use crate::cases::workload::Workload;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new("configured_address_follows_its_processes: an address that is set for processes goes along with them, and with no others", addresses).thorough(),
        Case::new("peer_policy_limits_arrivals: a host takes from another what its policy lets it, and no more", policy).thorough(),
    ]
}

/// Gives a guest these settings, until the test is over.
pub(crate) fn configure(guest: &Guest, text: &str) -> Result<()> {
    guest.run_ok("mkdir -p /etc/pmig")?;
    guest.put("/etc/pmig/pmig.toml", text.as_bytes(), 0o644)
}

fn addresses(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    node1.run_ok(&format!("ip address add {SERVICE}/24 dev eth0"))?;
    let start = |port: u16| {
        Workload::start(
            node1,
            &format!("needs need=port port={port} address=0.0.0.0"),
        )
    };
    let (other, own) = (start(7131)?, start(7132)?);
    configure(node1, &format!("[addresses]\n{} = ['{SERVICE}']", own.pid))?;
    for (workload, expected) in [(other, [true, false]), (own, [false, true])] {
        migrate(cluster, &agents, &workload, 0, 1)?;
        for (guest, expected) in [node1, node2].into_iter().zip(expected) {
            let all = guest.run_ok("ip -o address")?;
            ensure!(all.contains(SERVICE) == expected, "{}: {all}", guest.name());
        }
        workload.finish(node2)?;
    }
    node2.run_ok(&format!("ip address del {SERVICE}/24 dev eth0"))?;
    Ok(())
}

fn policy(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let workload = Workload::start(node1, "bench_victim size=4 processes=3 threads=4 pause=50")?;
    for (setting, code) in [
        ("max-memory = '3 MiB'", "over-limit"),
        ("max-processes = 2", "over-limit"),
        ("max-threads = 5", "over-limit"),
        ("users = ['nobody']", "user-rights"),
        ("users = []", "forbidden"),
        ("max-per-minute = 1", "busy"),
        ("max-nonsense = 1", "bad-config"),
    ] {
        configure(node2, &format!("[peers.node1]\n{setting}"))?;
        let told = agents.pmigctl(0, &format!("migrate --json {} node2", workload.pid))?;
        let is_named = told.text().contains(&format!("\"{code}\""));
        ensure!(!told.success() && is_named, "{setting}: {told}");
    }
    workload.ensure_only_in(cluster, 0)?;
    configure(
        node2,
        "[peers.'*']\nusers = []\n[peers.node1]\nmax-processes = 3\nmax-threads = 6",
    )?;
    migrate(cluster, &agents, &workload, 0, 1)?;
    workload.finish(node2)?;
    Ok(())
}
