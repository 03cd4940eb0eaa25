// SPDX-License-Identifier: GPL-2.0
//! Decides which pages a migrated process is still missing when it resumes.

use pmig_image::ranges;
use pmig_image::tree::Tree;
use pmig_wire::pages::PageRange;
use std::ops::Range;

/// Minimum bytes of pre-copied memory for which installing it after the thaw pays off.
const WORTHWHILE: u64 = 1 << 20;

/// How the pages of a process are installed, except those sent during the freeze.
#[derive(Debug, Default)]
pub struct MissingPages {
    /// The mappings that can have missing pages.
    pub(crate) mappings: Vec<Range<u64>>,
    /// Missing pages that were pre-copied to this host.
    pub(crate) here: Vec<Range<u64>>,
    /// Missing pages that are still on the source.
    pub(crate) there: Vec<Range<u64>>,
    /// Pre-copied pages that must be installed before the process runs.
    pub before: Vec<PageRange>,
}

impl MissingPages {
    /// Computes the missing pages of the process at index `place` in `tree`.
    pub fn of(tree: &Tree, place: usize) -> Self {
        Self::with_deferral(tree, place, true)
    }

    /// Like [`Self::of`]. Unless `may_defer`, pre-copied pages are deferred only for a process that needs a userfaultfd
    /// anyway.
    pub fn with_deferral(tree: &Tree, place: usize, may_defer: bool) -> Self {
        let Some(image) = tree.processes.get(place) else {
            return Self::default();
        };
        let mappings = tree.supplied(place);
        let joined = ranges::join(mappings.clone());
        let within = |all: &[PageRange]| {
            let parts = joined.iter().flat_map(|part| ranges::clip(all, part));
            ranges::join(parts.collect())
        };
        let there = within(&image.left_behind);
        let here = within(&image.sent_ahead);
        let bytes: u64 = here.iter().map(|part| part.end - part.start).sum();
        let here = match there.is_empty() && (!may_defer || bytes < WORTHWHILE) {
            true => Vec::new(),
            false => here,
        };
        let before = ranges::subtract(&image.sent_ahead, &here);
        Self {
            mappings,
            before: before.iter().map(ranges::wire).collect(),
            here,
            there,
        }
    }

    /// Leaves out the pre-copied pages but the `stored` ones. The others are in place already.
    pub fn forget_staged(&mut self, stored: &[Range<u64>]) {
        self.here.clear();
        self.before = ranges::to_wire(stored);
    }

    /// Returns whether no page is missing when the process resumes.
    pub fn is_empty(&self) -> bool {
        self.here.is_empty() && self.there.is_empty()
    }
}
