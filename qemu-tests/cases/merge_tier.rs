// SPDX-License-Identifier: GPL-2.0

//! The guest cases of the merge tier. It has a budget (docs/testing.md), so a case that is added pushes another out.

use anyhow::ensure;
use anyhow::Result;
use qemu_tests::Case;

/// The beginnings of their names.
const CASES: &[&str] = &["home_c2:"];

/// Puts those cases into the merge tier. Fails unless each entry names exactly one, so that a rename drops none.
pub(super) fn select(cases: Vec<Case>) -> Result<Vec<Case>> {
    for name in CASES {
        let named = cases.iter().filter(|case| case.name().starts_with(name));
        let count = named.count();
        ensure!(
            count == 1,
            "the merge tier's \"{name}\" names {count} cases"
        );
    }
    let is_listed = |case: &Case| CASES.iter().any(|name| case.name().starts_with(name));
    let place = |case| if is_listed(&case) { case.merge() } else { case };
    Ok(cases.into_iter().map(place).collect())
}
