// SPDX-License-Identifier: GPL-2.0

//! The rights, charges and mounts of a visitor at home.

use qemu_tests::Case;

pub(super) fn cases() -> Vec<Case> {
    vec![
        super::scenario(
            "visitor_acts_as_at_home: ACLs and capabilities hold for each process, its slice is charged, and automounts are triggered",
            "stock_visitors.py as-at-home",
        ),
        super::scenario(
            "visitor_stays_charged_after_a_reboot: its file server is suspended before its slice stops, and finds an automount again",
            "stock_visitors.py reboot",
        )
        .spoils()
        .thorough(),
    ]
}
