// SPDX-License-Identifier: GPL-2.0

//! Unprivileged containers of LXC and Incus that run Debian with systemd. `workloads/system_containers.py` has the scenarios.

use qemu_tests::Case;
use qemu_tests::Cluster;

use crate::cases::home::play;

const SERVES: &str =
    "an ssh session and a download go on, there and back, and the container is as it was";
const ONE_COPY: &str = "whatever fails on the way, one copy runs, and only its host knows it";
const CHECKPOINT: &str = "a container is saved, restored and drained";

pub(crate) fn cases() -> Vec<Case> {
    let case = |name: &'static str, text: &str, seconds| {
        let run = move |cluster: &Cluster| play(cluster, &format!("system_containers.py {name}"));
        Case::new(format!("{name}: {text}"), run)
            .systemd()
            .spoils()
            .timeout(seconds)
    };
    vec![
        case("lxc_serves", SERVES, 1200),
        case("incus_serves", SERVES, 1200),
        case(
            "lxc_shared_root",
            "the same with a root file system on NFS",
            1200,
        )
        .thorough(),
        case("lxc_one_copy", ONE_COPY, 3600).thorough(),
        case("incus_one_copy", ONE_COPY, 3600).thorough(),
        case("lxc_checkpoint", CHECKPOINT, 1200).thorough(),
        case("incus_checkpoint", CHECKPOINT, 1200).thorough(),
        case(
            "incus_killed",
            "one copy runs after incusd has died on either host",
            1200,
        )
        .thorough(),
        case(
            "incus_refusals",
            "what cannot move or is missing there is refused by name",
            1200,
        )
        .thorough(),
        case(
            "incus_private_bridge",
            "behind a bridge of Incus a container takes its subnets along, and keeps its lease",
            1200,
        )
        .thorough(),
    ]
}
