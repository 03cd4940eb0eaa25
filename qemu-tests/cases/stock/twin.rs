// SPDX-License-Identifier: GPL-2.0

//! `pmigctl reboot --via`, with a client, a server and a spare.

use super::scenario;
use qemu_tests::boot::STOCK_KERNEL;
use qemu_tests::Case;
use qemu_tests::Need;

fn case(name: &str, arguments: &str) -> Case {
    let case = scenario(name, &format!("stock_twin.py {arguments}"));
    let case = case.guests(3).kernels(&[STOCK_KERNEL]).spoils();
    case.needs(Need::ExtraPackages).timeout(2400)
}

pub(super) fn cases() -> Vec<Case> {
    vec![
        case(
            "twin_serves_through_a_reboot: redis and timers, beside the spare's own",
            "one_service",
        ),
        case(
            "twin_serves_through_a_reboot: a firewall, PostgreSQL, podman, timers and jobs, on a busy spare",
            "server",
        )
        .memory_mib(2048)
        .timeout(5400),
        case(
            "twin_serves_through_a_reboot: a whole server, on a spare without its programs",
            "whole",
        )
        .census_guest()
        .needs(Need::Optimized)
        .memory_mib(2048)
        .timeout(5400),
        case(
            "twin_keeps_its_clients: while the server has no module",
            "no_module",
        ),
        case(
            "twin_comes_back_with_both_sides_changes: a conflict stops it, and so does a failed restore",
            "conflicts",
        ),
        case(
            "twin_restarts_nothing_if_it_is_refused: before and after the freeze",
            "refusals",
        ),
        case(
            "twin_serves_through_a_drain: with an upgrade meanwhile, and at a shutdown",
            "maintenance",
        ),
        case(
            "twin_survives_resets: of the server in each phase",
            "resets 1",
        )
        .timeout(4800),
        case(
            "twin_survives_resets: of the spare in each phase",
            "resets 2",
        )
        .timeout(4800),
        case(
            "twin_has_one_owner: through resets of either host, and a lost spare",
            "failures",
        ),
        case(
            "twin_waits: the longest wait of a client, beside that of systemctl reboot",
            "waits",
        )
        .needs(Need::Optimized)
        .thorough(),
    ]
}
