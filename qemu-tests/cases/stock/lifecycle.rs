// SPDX-License-Identifier: GPL-2.0

//! Crashes, stops, restarts and reloads of a service that is moving.

use qemu_tests::Case;

use super::scenario;

pub(super) fn cases() -> Vec<Case> {
    vec![
        scenario(
            "systemd_acts_as_without_a_migration: a crash, kill, stop or restart around the freeze and the commit",
            "stock_lifecycle.py known_faults",
        )
        .timeout(1200),
        scenario(
            "systemd_acts_as_without_a_migration: a seeded sample of acts, phases and hosts",
            "stock_lifecycle.py sample 1 6",
        )
        .timeout(1200),
        scenario(
            "systemd_acts_as_without_a_migration: every act in every phase, on either host",
            "stock_lifecycle.py sample 2 0",
        )
        .timeout(10_800)
        .thorough(),
        scenario(
            "stopping_service_stays: it is refused, with or without its main process",
            "stock_lifecycle.py deactivating",
        ),
    ]
}
