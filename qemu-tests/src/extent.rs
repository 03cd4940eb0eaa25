// SPDX-License-Identifier: GPL-2.0

//! How much a run of the tests does.
//!
//! The merge and full tiers make series short. A thorough run, with `PMIG_THOROUGH` in the environment, tries every point
//! and round.

use std::env;

/// Of a hundred rounds that a test could make, those of a usual run.
const USUAL_ROUNDS: u32 = 5;

/// Of points in a series, one out of so many is tried in a usual run.
const USUAL_STEP: usize = 3;

/// Whether this run does it all.
pub fn is_thorough() -> bool {
    env::var_os("PMIG_THOROUGH").is_some_and(|value| !value.is_empty())
}

/// How many rounds to make where `count` are possible. `PMIG_ROUNDS` says how many of a hundred, whatever the run.
pub fn rounds(count: u32) -> u32 {
    let chosen = env::var("PMIG_ROUNDS").ok();
    let chosen = chosen.and_then(|text| text.parse().ok());
    let usual = if is_thorough() { 100 } else { USUAL_ROUNDS };
    (count * chosen.unwrap_or(usual) / 100).max(1)
}

/// Those points of a series that are to be tried, the first among them.
pub fn some_of<T: Copy>(series: &[T]) -> Vec<T> {
    let step = if is_thorough() { 1 } else { USUAL_STEP };
    series.iter().copied().step_by(step).collect()
}
