// SPDX-License-Identifier: GPL-2.0

//! Hosts that differ in what surrounds a service.

use qemu_tests::Case;

use super::scenario;

pub(super) fn cases() -> Vec<Case> {
    let case = |name: &str, script| scenario(name, &format!("stock_surroundings.py {script}"));
    vec![
        case(
            "firewalls_are_compared: a port that would be exposed or blocked is refused, but not on the way home",
            "firewalls",
        ),
        case(
            "firewalls_are_compared: ipsets, NAT and outgoing packets",
            "sets_and_nat",
        ),
        case(
            "firewalls_are_compared: for a rootless container",
            "rootless",
        ),
        case(
            "local_peer_is_kept: a client of localhost moves with its server or after it",
            "local_peer",
        ),
        case(
            "arriving_files_are_not_served: by a service of the destination",
            "neighbour",
        ),
        case(
            "service_needs_its_surroundings: accounts, programs and scheduled jobs",
            "application",
        ),
        case(
            "computed_path_is_compared: a file in a package's directory is refused unless the destination has it",
            "computed_path",
        ),
        case(
            "computed_path_is_compared: for root, a user's home and another service's state",
            "data_of_others",
        )
        .fresh(),
        case(
            "late_write_is_not_left_behind: a file that is written between the survey and the freeze",
            "late_write",
        ),
        case(
            "mail_is_not_lost: sendmail works on the host that Postfix has left",
            "mail_server",
        )
        .census_guest(),
        case(
            "published_port_is_served: podman behind a default-drop input chain of nftables",
            "published_podman",
        ),
        case(
            "published_port_is_served: Docker behind a default-drop input chain of iptables",
            "published_docker",
        ),
    ]
}
