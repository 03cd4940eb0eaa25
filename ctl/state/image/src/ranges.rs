// SPDX-License-Identifier: GPL-2.0
//! Set operations on sorted lists of page ranges.

use pmig_wire::pages::PageRange;
use std::ops::Range;

/// Sorts ranges, and merges those that overlap or touch.
pub fn join(mut ranges: Vec<Range<u64>>) -> Vec<Range<u64>> {
    ranges.sort_by_key(|range| range.start);
    let mut joined: Vec<Range<u64>> = Vec::with_capacity(ranges.len());
    for range in ranges {
        match joined.last_mut() {
            Some(last) if range.start <= last.end => last.end = last.end.max(range.end),
            _ => joined.push(range),
        }
    }
    joined
}

/// Converts a range to its wire form.
pub fn wire(range: &Range<u64>) -> PageRange {
    PageRange {
        start: range.start.into(),
        end: range.end.into(),
    }
}

/// Converts a range from its wire form.
pub fn range(wire: &PageRange) -> Range<u64> {
    wire.start.get()..wire.end.get()
}

/// Converts ranges to their wire form.
pub fn to_wire(ranges: &[Range<u64>]) -> Vec<PageRange> {
    ranges.iter().map(wire).collect()
}

/// Converts ranges from their wire form.
pub fn from_wire(ranges: &[PageRange]) -> Vec<Range<u64>> {
    ranges.iter().map(range).collect()
}

/// Returns the total length of disjoint ranges.
pub fn bytes(ranges: &[Range<u64>]) -> u64 {
    ranges.iter().map(|range| range.end - range.start).sum()
}

/// Cuts ranges into pieces of at most `most` bytes.
pub fn pieces(ranges: &[Range<u64>], most: u64) -> impl Iterator<Item = Range<u64>> + '_ {
    ranges.iter().flat_map(move |range| {
        let starts = range.clone().step_by(most as usize);
        starts.map(move |start| start..range.end.min(start.saturating_add(most)))
    })
}

/// A range, plain or in its wire form.
pub trait AsRange {
    fn as_range(&self) -> Range<u64>;
}

impl AsRange for Range<u64> {
    fn as_range(&self) -> Range<u64> {
        self.clone()
    }
}

impl AsRange for PageRange {
    fn as_range(&self) -> Range<u64> {
        range(self)
    }
}

/// Intersects the sorted `ranges` with `part`.
pub fn clip<'a>(
    ranges: &'a [impl AsRange],
    part: &Range<u64>,
) -> impl Iterator<Item = Range<u64>> + 'a {
    let (start, end) = (part.start, part.end);
    let first = ranges.partition_point(|range| range.as_range().end <= start);
    let rest = ranges[first..].iter().map(AsRange::as_range);
    rest.take_while(move |range| range.start < end)
        .map(move |range| range.start.max(start)..range.end.min(end))
}

/// Intersects two sorted lists.
pub fn intersect(ranges: &[impl AsRange], parts: &[Range<u64>]) -> Vec<Range<u64>> {
    parts.iter().flat_map(|part| clip(ranges, part)).collect()
}

/// Subtracts `parts` from `ranges`. Both must be sorted.
pub fn subtract(ranges: &[impl AsRange], parts: &[Range<u64>]) -> Vec<Range<u64>> {
    let mut found = Vec::new();
    for range in ranges.iter().map(AsRange::as_range) {
        let mut from = range.start;
        for part in clip(parts, &range).chain(Some(range.end..range.end)) {
            found.extend((from < part.start).then_some(from..part.start));
            from = part.end;
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn of(bits: u64) -> Vec<Range<u64>> {
        join(
            (0..64)
                .filter(|bit| bits >> bit & 1 != 0)
                .map(|bit| bit..bit + 1)
                .collect(),
        )
    }

    proptest! {
        #[test]
        fn ranges_behave_like_sets(one: u64, other: u64) {
            prop_assert_eq!(intersect(&of(one), &of(other)), of(one & other));
            prop_assert_eq!(subtract(&of(one), &of(other)), of(one & !other));
            prop_assert_eq!(join(pieces(&of(one), 2).collect()), of(one));
        }
    }
}
