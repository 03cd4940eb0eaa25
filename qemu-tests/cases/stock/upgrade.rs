// SPDX-License-Identifier: GPL-2.0

//! An upgrade of a cluster that is in use.

use qemu_tests::Case;
use qemu_tests::Need;

use super::scenario;

pub(super) fn cases() -> Vec<Case> {
    vec![scenario(
        "upgrade_keeps_a_drained_service: it is recalled afterwards, a job comes home, and checkpoints restore",
        "stock_upgrade.py cluster",
    )
    .needs(Need::PreviousRelease)
    .spoils()
    .timeout(900)]
}
