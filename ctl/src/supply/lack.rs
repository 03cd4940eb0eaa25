// SPDX-License-Identifier: GPL-2.0
//! What a process that was moved lacks when it begins to run.

use crate::image::ranges;
use crate::image::Tree;
use pmig_wire::pages::PageRange;
use std::ops::Range;

/// It pays from so many bytes on to bring memory later that is here already.
const WORTHWHILE: u64 = 1 << 20;

/// How the memory of a process comes, apart from what is sent while it stands still.
#[derive(Debug, Default)]
pub struct Lack {
    /// The mappings in which something comes later.
    pub(super) mappings: Vec<Range<u64>>,
    /// What comes later, and is on this host.
    pub(super) here: Vec<Range<u64>>,
    /// What comes later from the source.
    pub(super) there: Vec<Range<u64>>,
    /// What is on this host, and has to be there before the process runs.
    pub before: Vec<PageRange>,
}

impl Lack {
    /// That of the process at `place`.
    pub fn of(tree: &Tree, place: usize) -> Self {
        Self::with_deferral(tree, place, true)
    }

    /// The same. Unless `may_defer`, pre-copied pages come later only for a process that needs a userfaultfd anyway.
    pub fn with_deferral(tree: &Tree, place: usize, may_defer: bool) -> Self {
        let Some(image) = tree.processes.get(place) else {
            return Self::default();
        };
        let mappings = tree.supplied(place);
        let joined = ranges::join(mappings.clone());
        let within = |all: &[PageRange]| {
            let parts = joined.iter().flat_map(|part| ranges::within(all, part));
            ranges::join(parts.collect())
        };
        let there = within(&image.left_behind);
        let here = within(&image.sent_ahead);
        let bytes: u64 = here.iter().map(|part| part.end - part.start).sum();
        let here = match there.is_empty() && (!may_defer || bytes < WORTHWHILE) {
            true => Vec::new(),
            false => here,
        };
        let before = ranges::outside(&image.sent_ahead, &here);
        Self {
            mappings,
            before: before.iter().map(ranges::wire).collect(),
            here,
            there,
        }
    }

    /// Whether all is there before the process runs.
    pub fn is_empty(&self) -> bool {
        self.here.is_empty() && self.there.is_empty()
    }
}
