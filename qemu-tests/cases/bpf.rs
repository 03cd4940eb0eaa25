// SPDX-License-Identifier: GPL-2.0

//! Maps of BPF.

use anyhow::Result;
use qemu_tests::Case;
use qemu_tests::Cluster;

use crate::cases::refusals::by_name;
use crate::cases::refusals::refuses;
use crate::cases::workload::agents;
use crate::cases::workload::travel;
use crate::cases::workload::Workload;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "bpf_maps_keep_their_contents: BPF maps with what is in them, there and back",
            |cluster| travel(cluster, "bpf_maps", &[1, 0]),
        ).shares_agents(),
        Case::new(
            "other_bpf_objects_are_refused: programs, other maps, and maps that others use, are refused by name, and so are other numbers of CPUs",
            refused,
        )
        .most_cpus([2, 16])
        .timeout(180).thorough(),
    ]
}

fn refused(cluster: &Cluster) -> Result<()> {
    by_name(cluster, Some("bpf"))?;
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    let workload = Workload::start(node1, "bpf_maps")?;
    refuses(&agents, workload.pid, "bpf-cpus")?;
    workload.wait_for_beat(node1)?;
    workload.finish(node1)?;
    Ok(())
}
