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
            "next_start_would_differ_is_refused: a credential from a host file, a default of system.conf, ExecCondition=",
            "stock_units.py next_start",
        ),
        scenario(
            "user_service_moves_as_its_unit: a reboot of its old host starts no second copy, and it comes back",
            "stock_user_units.py maintenance",
        ).timeout(900).spoils(),
        scenario(
            "user_service_is_fenced_by_its_checkpoint: and is restored into its unit",
            "stock_user_units.py checkpoint",
        ).spoils(),
    ]
}
