// SPDX-License-Identifier: GPL-2.0

//! What could harm in silence is refused, unless it is accepted by its code.

use qemu_tests::Case;

use super::scenario;

pub(super) fn cases() -> Vec<Case> {
    vec![
        scenario(
            "risks_are_refused_until_accepted: watches, locks, packet sockets, overlays and directories that would stay",
            "stock_risks.py migrations",
        ),
        scenario(
            "checkpoint_risks_are_refused: piped input, and files that have changed since",
            "stock_risks.py checkpoints",
        ),
    ]
}
