// SPDX-License-Identifier: GPL-2.0

//! Packaged services, their data and their accounts.

use qemu_tests::Case;

use super::scenario;

pub(super) fn cases() -> Vec<Case> {
    vec![
        scenario(
            "drain_moves_a_packaged_service: redis arrives with its memory and its dump",
            "stock_services.py drain",
        )
        .spoils(),
        scenario(
            "drained_service_starts_where_it_lives: at a boot, until its old host takes it back",
            "stock_services.py take_back",
        ),
        scenario(
            "triggers_move_with_their_service: it shares its listeners with the socket unit there, and a client restarts it",
            "stock_services.py triggers",
        ),
        scenario(
            "clients_do_not_wait_for_a_reload: they are forwarded while the destination's systemd is busy",
            "stock_services.py slow_reload",
        ),
        scenario(
            "unsettled_arrival_is_finished: the source reports it, and the destination's next agent settles it",
            "stock_services.py unsettled",
        ).spoils(),
        scenario(
            "unsettled_arrival_outlives_a_crash: the destination starts the service again, and the source does not",
            "stock_services.py unsettled_crash",
        ).spoils(),
        scenario(
            "accounts_go_by_name: a service gets the destination's numbers, and nothing runs as a stranger",
            "stock_services.py accounts",
        ).spoils(),
        scenario(
            "failed_placement_resumes_the_source: a staged file that cannot get its name fails the migration",
            "stock_services.py placement",
        ),
    ]
}
