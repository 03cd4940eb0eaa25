// SPDX-License-Identifier: GPL-2.0

//! Hosts that differ, and what a site adds to its servers.

use qemu_tests::Case;

use super::scenario;
use crate::cases::cpus::VENDORS;

fn case(name: &str, script: &str) -> Case {
    scenario(name, &format!("stock_sites.py {script}"))
        .timeout(1200)
        .spoils()
}

pub(super) fn cases() -> Vec<Case> {
    vec![
        case(
            "name_services_are_the_destinations: a service and a visitor use its SSSD and nscd",
            "name_services",
        )
        .site_guest(),
        case(
            "sharing_is_proven: an autofs map with another export is not taken for the same",
            "automounted_homes",
        )
        .site_guest(),
        case(
            "sharing_is_proven: also for mounts that a visitor does not use yet, whose server may hang",
            "unused_mounts",
        )
        .site_guest(),
        case(
            "sharing_is_proven: the mounts below a share, and whether it is read-only, must be the same too",
            "nested_mounts",
        )
        .site_guest(),
        case(
            "selinux_contexts_migrate: enforcing, for redis, nginx and a user's job",
            "selinux",
        )
        .site_guest()
        .append("security=selinux"),
        case(
            "one_port_is_enough: with only IPv6 and two interfaces, and doctor names a closed one",
            "ipv6_behind_a_firewall",
        ),
        scenario(
            "vendors_differ: PostgreSQL goes from Intel's CPU to AMD's and back",
            "stock_data.py postgres",
        )
        .cpu(VENDORS)
        .timeout(1200)
        .thorough(),
    ]
}
