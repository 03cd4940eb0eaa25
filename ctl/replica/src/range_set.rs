// SPDX-License-Identifier: GPL-2.0
//! Sets of blocks.

use crate::digest::BLOCK;
use std::collections::BTreeMap;
use std::ops::Range;

/// Disjoint byte ranges, rounded outwards to blocks.
#[derive(Debug, Clone, Default)]
pub(crate) struct RangeSet(BTreeMap<u64, u64>);

impl RangeSet {
    pub(crate) fn all() -> Self {
        Self([(0, u64::MAX)].into())
    }

    pub(crate) fn insert(&mut self, range: Range<u64>) {
        if range.is_empty() {
            return;
        }
        let mut start = range.start / BLOCK * BLOCK;
        let mut end = range.end.div_ceil(BLOCK).saturating_mul(BLOCK);
        while let Some((&other_start, &other_end)) = self.0.range(..=end).next_back() {
            if other_end < start {
                break;
            }
            self.0.remove(&other_start);
            (start, end) = (start.min(other_start), end.max(other_end));
        }
        self.0.insert(start, end);
    }

    /// Returns the ranges in order, cut off at `size`.
    pub(crate) fn below(&self, size: u64) -> impl Iterator<Item = Range<u64>> + '_ {
        self.0
            .range(..size)
            .map(move |(&start, &end)| start..end.min(size))
    }
}
