// SPDX-License-Identifier: GPL-2.0

//! `pmigctl reboot`.

use qemu_tests::boot::STOCK_KERNEL;
use qemu_tests::Case;

use super::scenario;

fn case(name: &str, arguments: &str) -> Case {
    let case = scenario(name, &format!("stock_reboot.py {arguments}"));
    case.kernels(&[STOCK_KERNEL]).spoils().timeout(1200)
}

pub(super) fn cases() -> Vec<Case> {
    vec![
        case(
            "reboot_keeps_a_service: redis, with a client that stays connected",
            "one_service",
        ),
        case(
            "reboot_keeps_jobs: from within tmux, by kexec, and by systemctl",
            "jobs",
        ),
        case(
            "reboot_falls_back: resets, a full disk, damage and a missing module",
            "failures",
        )
        .timeout(2400),
        case(
            "reboot_keeps_a_server: a site, PostgreSQL, Postfix, Compose, Incus, cron and tmux",
            "server",
        )
        .census_guest()
        .memory_mib(2048)
        .timeout(3600),
    ]
}
