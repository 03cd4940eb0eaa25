// SPDX-License-Identifier: GPL-2.0

//! The guest cases that older kernel series cannot run: they lack the feature, or pmig refuses it there by name.
//! `oldest_series_features` tests those refusals.

use anyhow::ensure;
use anyhow::Result;
use qemu_tests::Case;

type Feature = (&'static str, (u32, u32));

const GUARD_REGIONS: Feature = ("MADV_GUARD_INSTALL", (6, 18));
const THP_IF_ADVISED: Feature = ("PR_THP_DISABLE_EXCEPT_ADVISED", (6, 18));
const MIN_LEFT: Feature = ("min_left of io_uring buffer rings", (7, 0));

/// The beginnings of their names.
const CASES: &[(&str, Feature)] = &[
    ("guard_regions_move:", GUARD_REGIONS),
    ("advised_only_thp_moves:", THP_IF_ADVISED),
    ("io_uring_keeps_provided_buffers:", MIN_LEFT),
];

/// Marks those cases. Fails if an entry names none.
pub(super) fn mark(cases: Vec<Case>) -> Result<Vec<Case>> {
    for (name, _) in CASES {
        let is_used = cases.iter().any(|case| case.name().starts_with(name));
        ensure!(is_used, "no case's name begins with \"{name}\"");
    }
    let mark = |case: Case| match CASES.iter().find(|(name, _)| case.name().starts_with(name)) {
        Some(&(_, (feature, series))) => case.needs_series(series, feature),
        None => case,
    };
    Ok(cases.into_iter().map(mark).collect())
}
