// SPDX-License-Identifier: GPL-2.0

//! Maintenance mode: a drain, a reboot and a recall.

use qemu_tests::boot::STOCK_KERNEL;
use qemu_tests::Case;

use super::scenario;

fn case(name: &str, arguments: &str) -> Case {
    scenario(name, &format!("stock_maintenance.py {arguments}")).timeout(900)
}

pub(super) fn cases() -> Vec<Case> {
    vec![
        case(
            "jobs_keep_tmp: the socket of tmux and a deleted file outlive a reboot",
            "jobs",
        )
        .guests(3)
        .spoils(),
        case(
            "recall_brings_a_service_home: one copy through a drain and a reboot",
            "one_service",
        ),
        case(
            "reboot_drains_and_recalls: with pmig-drain.service",
            "at_shutdown",
        )
        .spoils(),
        case(
            "old_host_forwards: old and new clients keep their addresses",
            "forwarding",
        ),
        case(
            "lxc_outlives_a_reboot: with PostgreSQL, whose socket file is forwarded",
            "lxc_and_postgres",
        )
        .guests(3)
        .timeout(1500)
        .spoils(),
        case(
            "site_outlives_a_reboot: nginx, php-fpm and MariaDB fail no request",
            "site",
        )
        .guests(3)
        .census_guest()
        .spoils(),
        case(
            "server_outlives_a_kernel_update: a site, PostgreSQL, Compose, Incus and tmux",
            "whole_server",
        )
        .guests(3)
        .census_guest()
        .kernels(&[STOCK_KERNEL])
        .memory_mib(2048)
        .spoils()
        .timeout(3600),
    ]
}
