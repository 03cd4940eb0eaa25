// SPDX-License-Identifier: GPL-2.0
//! Sockets that are pending, renamed, reset or shut down.

use anyhow::Result;
use qemu_tests::Case;
use qemu_tests::Cluster;

use crate::cases::workload::travel;

pub(crate) fn cases() -> Vec<Case> {
    vec![Case::new(
        "socket_states: renamed, pending, in-flight and closed sockets move there and back",
        there_and_back,
    )
    .timeout(180)
    .shares_agents()]
}

fn there_and_back(cluster: &Cluster) -> Result<()> {
    let result = travel(cluster, "socket_states.py", &[1, 0]);
    // The file of a socket stays on a host that its process has left.
    let remove = "rm -f /tmp/pmig-states-* /tmp/.pmig-states-* /tmp/pending-[0-9]*";
    cluster.guest(1).run_ok(remove)?;
    result
}
