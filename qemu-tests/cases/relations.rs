// SPDX-License-Identifier: GPL-2.0
//! Requests to the module whose objects do not fit each other.

use crate::cases::workload::PROGRAMS;
use anyhow::ensure;
use anyhow::Result;
use qemu_tests::agents::unload;
use qemu_tests::agents::MODULE;
use qemu_tests::Case;
use qemu_tests::Cluster;

/// What each case says, and the checks of `relations.py` that show it.
const CHECKS: [(&str, &[&str]); 2] = [
    (
        "the module refuses objects of the wrong family, state or namespace",
        &[
            "accept_queue",
            "datagram_family",
            "mptcp_stops_listening",
            "restart_kind",
            "share_across_namespaces",
        ],
    ),
    (
        "requests keep to their session and their order, hold no lock of netlink, and survive their sender",
        &[
            "pages_in_scope",
            "ptrace_capability",
            "order_of_requests",
            "freeze_without_lock",
            "killed_during_share",
        ],
    ),
];

pub(crate) fn cases() -> Vec<Case> {
    let case = |(name, checks): (&str, &'static [&str])| {
        Case::new(format!("relations: {name}"), move |cluster| {
            run(cluster, checks)
        })
        .timeout(180)
    };
    CHECKS.map(case).into()
}

fn run(cluster: &Cluster, checks: &[&str]) -> Result<()> {
    let guest = cluster.guest(0);
    guest.run_ok(&format!("[ -d /sys/module/pmig ] || insmod {MODULE}"))?;
    let command = format!("python3 -B {PROGRAMS}/relations.py {}", checks.join(" "));
    let told = guest.run_ok_within(150, &command)?;
    ensure!(told.lines().eq(checks.iter().copied()), "{told}");
    // No request has kept a reference.
    unload(guest)
}
