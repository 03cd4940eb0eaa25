// SPDX-License-Identifier: GPL-2.0

//! Interactive programs and a build, with their files in a home that only one host has.

use qemu_tests::Case;

use super::scenario;

pub(super) fn cases() -> Vec<Case> {
    let case = |program| {
        let name = format!("typed_program_leaves_results_at_home: {program}");
        scenario(&name, &format!("stock_programs.py {program}"))
    };
    ["python", "r", "sqlite", "make"].map(case).into()
}
