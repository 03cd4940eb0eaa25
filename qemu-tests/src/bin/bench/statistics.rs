// SPDX-License-Identifier: GPL-2.0

//! What pairs of measurements say.

use anyhow::Result;
use serde::Deserialize;
use serde::Serialize;

/// How often the pairs are drawn again.
const DRAWS: usize = 2000;

/// The middle one, or the mean of the two.
pub(crate) fn median(all: &[f64]) -> f64 {
    let mut all = all.to_vec();
    all.sort_by(f64::total_cmp);
    let middle = all.len() / 2;
    match (all.len() % 2, all.get(middle)) {
        (_, None) => f64::NAN,
        (0, Some(upper)) => (all[middle - 1] + upper) / 2.0,
        (_, Some(only)) => *only,
    }
}

/// What so large a part of them does not exceed.
pub(crate) fn share(all: &[f64], part: f64) -> f64 {
    let mut all = all.to_vec();
    all.sort_by(f64::total_cmp);
    let place = (all.len() as f64 * part) as usize;
    all.get(place).copied().unwrap_or(f64::NAN)
}

/// Takes `count` pairs of measurements in the order A B B A, because the speed of emulated guests drifts.
pub(crate) fn in_turns<A, B>(
    count: u32,
    mut own: impl FnMut() -> Result<A>,
    other: impl Fn() -> Result<B>,
) -> Result<Vec<(A, B)>> {
    let pair = |turn| match turn % 2 {
        0 => Ok((own()?, other()?)),
        _ => other().and_then(|first| Ok((own()?, first))),
    };
    (0..count).map(pair).collect()
}

/// The ratio of the first to the second of a pair.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub(crate) struct Ratio {
    pub(crate) median: f64,
    /// Where it is with a probability of 95 % (bootstrap).
    pub(crate) low: f64,
    pub(crate) high: f64,
}

impl Ratio {
    pub(crate) fn of(pairs: &[(f64, f64)]) -> Self {
        let ratios: Vec<f64> = pairs.iter().map(|(own, other)| own / other).collect();
        // The same pairs always give the same interval.
        let mut state = 0x9e37_79b9_7f4a_7c15_u64;
        let mut draw = || {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            let place = (state >> 33) as usize % ratios.len().max(1);
            ratios.get(place).copied().unwrap_or(f64::NAN)
        };
        let mut medians: Vec<f64> = (0..DRAWS)
            .map(|_| median(&(0..pairs.len()).map(|_| draw()).collect::<Vec<_>>()))
            .collect();
        medians.sort_by(f64::total_cmp);
        Self {
            median: median(&ratios),
            low: medians[DRAWS / 40],
            high: medians[DRAWS - 1 - DRAWS / 40],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interval_holds_the_median() {
        assert_eq!(median(&[3.0, 1.0, 2.0]), 2.0);
        assert_eq!(median(&[4.0, 1.0, 2.0, 3.0]), 2.5);
        let pairs: Vec<(f64, f64)> = (1..=15).map(|one| (f64::from(one), 10.0)).collect();
        let ratio = Ratio::of(&pairs);
        assert_eq!(ratio.median, 0.8);
        assert!(0.1 < ratio.low && ratio.low < 0.8 && 0.8 < ratio.high && ratio.high < 1.5);
        let same = Ratio::of(&[(1.0, 2.0); 5]);
        assert_eq!((same.low, same.high), (0.5, 0.5));
    }
}
