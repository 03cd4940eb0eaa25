// SPDX-License-Identifier: GPL-2.0

//! What a drain takes along, and what pmig tells the administrator.

use qemu_tests::Case;

use super::scenario;

pub(super) fn cases() -> Vec<Case> {
    [
        (
            "maintenance_is_told_by_name: seven services of any settings leave, in a short plan, status, history and recall",
            "maintenance",
        ),
        (
            "linked_members_stay_together: at shutdown an application stays with its refused database, even if it is idle",
            "linked_at_shutdown",
        ),
        (
            "ctrl_c_prints_the_outcome: before and after the commit",
            "interrupted",
        ),
    ]
    .map(|(name, play)| scenario(name, &format!("stock_drain.py {play}")).timeout(900).spoils())
    .into()
}
