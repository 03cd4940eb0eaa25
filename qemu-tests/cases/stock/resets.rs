// SPDX-License-Identifier: GPL-2.0

//! Either host is reset at each phase of a drain and of a recall.

use qemu_tests::Case;

use super::scenario;

pub(super) fn cases() -> Vec<Case> {
    // A part of the sweep must not be recorded as a pass of the whole.
    let (extent, first) = match std::env::var("PMIG_FIRST_RESET") {
        Ok(first) => (format!("from point {first}"), first),
        Err(_) => ("at each phase".to_owned(), "0".to_owned()),
    };
    let name = format!("one_copy_after_a_reset: {extent} of a drain and a recall");
    vec![scenario(&name, &format!("stock_resets.py sweep {first}"))
        .guests(3)
        .thorough()
        .spoils()
        .timeout(5400)]
}
