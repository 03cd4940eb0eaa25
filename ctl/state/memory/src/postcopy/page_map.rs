// SPDX-License-Identifier: GPL-2.0
//! Tracks the missing pages of a process, and where to fetch them from.

use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeMap;
use std::ops::Range;

/// A contiguous run of missing pages with the same origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MissingRange {
    /// End address, exclusive.
    pub(crate) end: u64,
    /// Start address on the source.
    pub(crate) from: u64,
    /// Whether the pages were pre-copied to this host.
    pub(crate) is_here: bool,
}

/// The missing pages of a process, by their current start address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MissingRanges(BTreeMap<u64, MissingRange>);

impl MissingRange {
    /// Clips a piece that begins at `start` to `range`.
    fn within(self, start: u64, range: &Range<u64>) -> Option<(u64, Self)> {
        let first = start.max(range.start);
        let end = self.end.min(range.end);
        let from = self.from.wrapping_add(first.wrapping_sub(start));
        (first < end).then_some((first, Self { end, from, ..self }))
    }
}

impl MissingRanges {
    /// Adds a range that overlaps no existing piece.
    pub(crate) fn add(&mut self, range: &Range<u64>, is_here: bool) {
        let piece = MissingRange {
            end: range.end,
            from: range.start,
            is_here,
        };
        self.0.insert(range.start, piece);
    }

    /// Returns whether no page is missing.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of missing bytes.
    pub(crate) fn bytes(&self) -> u64 {
        let all = self.0.iter();
        all.map(|(start, piece)| piece.end.saturating_sub(*start))
            .fold(0, u64::saturating_add)
    }

    /// Returns the pieces in `range`, clipped to it.
    pub(crate) fn within(&self, range: &Range<u64>) -> Vec<(u64, MissingRange)> {
        if range.is_empty() {
            return Vec::new();
        }
        let before = self.0.range(..range.start).next_back();
        let all = before.into_iter().chain(self.0.range(range.clone()));
        let parts = all.filter_map(|(start, piece)| piece.within(*start, range));
        parts.collect()
    }

    /// Returns up to `limit` bytes of the first piece at or after `address` for which `is_wanted` holds.
    pub(crate) fn next(
        &self,
        address: u64,
        limit: u64,
        is_wanted: impl Fn(&MissingRange) -> bool,
    ) -> Option<(u64, MissingRange)> {
        let before = self.0.range(..address).next_back();
        let all = before.into_iter().chain(self.0.range(address..));
        let mut rest = all.filter(|(_, piece)| is_wanted(piece));
        rest.find_map(|(start, piece)| {
            let from = address.max(*start);
            piece.within(*start, &(from..from.saturating_add(limit)))
        })
    }

    /// Removes and returns the pieces in `range`.
    pub(crate) fn take(&mut self, range: &Range<u64>) -> Vec<(u64, MissingRange)> {
        let taken = self.within(range);
        for (start, piece) in &taken {
            let around = self.0.range_mut(..=*start).next_back();
            let Some((first, whole)) = around.map(|(first, whole)| (*first, whole)) else {
                continue;
            };
            let rest = whole.within(first, &(piece.end..whole.end));
            whole.end = *start;
            if first == *start {
                self.0.remove(&first);
            }
            self.0.extend(rest);
        }
        taken
    }

    /// Moves a range, as `mremap(2)` does.
    pub(crate) fn shift(&mut self, from: u64, to: u64, length: u64) {
        let taken = self.take(&(from..from.saturating_add(length)));
        self.take(&(to..to.saturating_add(length)));
        let place = |address: u64| to.saturating_add(address.saturating_sub(from));
        let moved = taken.into_iter().map(|(start, piece)| {
            let end = place(piece.end);
            (place(start), MissingRange { end, ..piece })
        });
        self.0.extend(moved);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// The reference model: maps each page's address to its address on the source.
    type Pages = BTreeMap<u64, u64>;

    fn pages(pieces: &MissingRanges) -> Pages {
        let all = pieces.0.iter();
        all.flat_map(|(start, piece)| {
            (*start..piece.end).map(move |page| (page, piece.from + (page - start)))
        })
        .collect()
    }

    #[derive(Clone, Debug)]
    enum Change {
        Take(Range<u64>),
        Shift(u64, u64, u64),
    }

    fn change() -> impl Strategy<Value = Change> {
        prop_oneof![
            (0u64..90, 0u64..20).prop_map(|(start, length)| Change::Take(start..start + length)),
            (0u64..40, 50u64..90, 1u64..10)
                .prop_map(|(from, to, length)| Change::Shift(from, to, length)),
        ]
    }

    proptest! {
        #[test]
        fn pieces_are_what_single_pages_would_be(changes in prop::collection::vec(change(), 0..12)) {
            let mut pieces = MissingRanges::default();
            for range in [0..10, 10..30, 40..41, 60..90] {
                pieces.add(&range, false);
            }
            let mut single = pages(&pieces);
            for change in changes {
                match change {
                    Change::Take(range) => {
                        let taken = pieces.take(&range);
                        let bytes: u64 = taken.iter().map(|(start, piece)| piece.end - start).sum();
                        let before = single.len();
                        single.retain(|page, _| !range.contains(page));
                        prop_assert_eq!(bytes as usize, before - single.len());
                    }
                    Change::Shift(from, to, length) => {
                        pieces.shift(from, to, length);
                        let moved: Vec<(u64, u64)> = (0..length)
                            .filter_map(|page| Some((to + page, single.remove(&(from + page))?)))
                            .collect();
                        single.retain(|page, _| !(to..to + length).contains(page));
                        single.extend(moved);
                    }
                }
                prop_assert_eq!(&pages(&pieces), &single);
                prop_assert_eq!(pieces.bytes() as usize, single.len());
                for page in 0..100 {
                    let found = pieces.within(&(page..page + 1)).first().map(|(_, piece)| piece.from);
                    prop_assert_eq!(found, single.get(&page).copied());
                    let next = pieces.next(page, 5, |_| true).map(|(start, _)| start);
                    prop_assert_eq!(next, single.range(page..).next().map(|(page, _)| *page));
                }
            }
        }
    }
}
