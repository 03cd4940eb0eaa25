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

/// Intersects the sorted `ranges` with `part`.
pub(crate) fn within<'a>(
    ranges: &'a [PageRange],
    part: &Range<u64>,
) -> impl Iterator<Item = Range<u64>> + 'a {
    let (start, end) = (part.start, part.end);
    let first = ranges.partition_point(|range| range.end.get() <= start);
    let rest = ranges.get(first..).unwrap_or_default().iter();
    rest.take_while(move |range| range.start.get() < end)
        .map(move |range| range.start.get().max(start)..range.end.get().min(end))
}

/// Subtracts `parts` from `ranges`. Both must be sorted.
pub(crate) fn outside(ranges: &[PageRange], parts: &[Range<u64>]) -> Vec<Range<u64>> {
    let mut found = Vec::new();
    let mut from = 0;
    let end = u64::MAX..u64::MAX;
    for part in parts.iter().chain(std::iter::once(&end)) {
        found.extend(within(ranges, &(from..part.start)));
        from = part.end;
    }
    found
}
