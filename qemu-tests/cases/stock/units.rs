// SPDX-License-Identifier: GPL-2.0

//! The settings of a service's unit, and what systemd holds for it.

use qemu_tests::Case;

use super::scenario;

pub(super) fn cases() -> Vec<Case> {
    vec![
        scenario(
            "unit_keeps_its_properties: `systemctl show` agrees on both hosts, wherever a setting was made",
            "stock_units.py generated 1",
        ),
        scenario(
            "transient_unit_moves: it is restarted on the destination, and leaves nothing when it ends",
            "stock_units.py transient",
        ),
        scenario(
            "unit_that_would_differ_is_refused: a hook, a condition, a file descriptor store; and a misspelt name",
            "stock_units.py refused",
        ),
        scenario(
            "service_starts_at_boot_where_it_lives: also if another unit has pulled it in",
            "stock_units.py pulled_in",
        ),
        scenario(
            "service_starts_at_boot_where_it_lives: a cluster of PostgreSQL, where postgresql.service is disabled",
            "stock_units.py postgres",
        ).spoils(),
        scenario(
            "enabled_user_service_is_refused: its manager would start a second copy",
            "stock_units.py of_a_user",
        ),
    ]
}
