// SPDX-License-Identifier: GPL-2.0

//! Containers of a user's podman, and sandboxes of his bwrap. The scenarios are in `workloads/rootless.py`.

use qemu_tests::Case;
use qemu_tests::Cluster;

use crate::cases::home::play;

pub(crate) fn cases() -> Vec<Case> {
    let case = |name: &'static str, text: &str, seconds| {
        let play = move |cluster: &Cluster| play(cluster, &format!("rootless.py {name}"));
        // After a case that has installed the packages, modprobe finds no tun.
        Case::new(format!("{name}: {text}"), play)
            .systemd()
            .fresh()
            .spoils()
            .timeout(seconds)
    };
    vec![
        case(
            "rootless_moves",
            "with its subordinate IDs, there by root and back by its user",
            1200,
        ),
        case(
            "rootless_keep_id",
            "a drain takes one with a nested user namespace",
            900,
        )
        .thorough(),
        case(
            "rootless_reboot",
            "its user saves it, and restores it after a reboot",
            900,
        )
        .thorough(),
        case(
            "rootless_refusals",
            "root reads and opens nothing for its user, and no peer is cut off",
            1200,
        )
        .thorough(),
        case(
            "rootless_sandbox",
            "what a user's bwrap has made is moved, saved and drained",
            900,
        ),
        case("rootless_terminal", "`podman run -it` stays attached", 900).thorough(),
        case("rootless_pod", "its containers move together", 1200).thorough(),
        case(
            "rootless_one_copy",
            "whatever fails on the way, one copy runs",
            3600,
        )
        .thorough(),
    ]
}
