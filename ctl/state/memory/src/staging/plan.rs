// SPDX-License-Identifier: GPL-2.0
//! Decides on the source whether staging a process pays.

/// Giving an mm to a vessel costs about as much as copying this many bytes.
const EXCHANGE_COST: u64 = 256 << 10;
/// The same for creating a mapping instead of inheriting it.
const MAPPING_COST: u64 = 8 << 10;
/// Copying a page costs this many times as much as comparing and forking its page table entry.
const COPY_PER_FORK: u64 = 32;
/// A child may duplicate one in so many bytes of its own memory, and all children together one in so many of what they inherit.
const OWN_SHARE: u64 = 4;
const INHERITED_SHARE: u64 = 128;

/// The memory of a process, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Footprint {
    /// Pre-copied pages in mappings that can be staged, and in other anonymous ones.
    pub(crate) own: u64,
    pub(crate) unstageable: u64,
    /// Pages that it shares with its parent: those that the parent has staged, and the others.
    pub(crate) inherited: u64,
    pub(crate) unshared: u64,
    /// How many mappings it would inherit if it were not staged.
    pub(crate) inherited_mappings: u64,
    /// The sum of [`Self::excess`] over the other staged processes.
    pub(crate) others_excess: u64,
}

impl Footprint {
    /// Returns whether staging shortens the downtime, and duplicates few of the pages that are shared with the parent.
    pub(crate) fn is_worth_staging(&self) -> bool {
        let gain = self.own + self.inherited / COPY_PER_FORK;
        let sent = self.unshared + self.unstageable;
        gain >= EXCHANGE_COST + self.inherited_mappings * MAPPING_COST + OWN_SHARE * sent
            && (self.excess() == 0
                || self.excess() + self.others_excess <= self.inherited / INHERITED_SHARE)
    }

    /// Returns the duplicated bytes that its own memory does not cover.
    pub(crate) fn excess(&self) -> u64 {
        self.unshared.saturating_sub(self.own / OWN_SHARE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_child_is_not_staged_at_the_price_of_its_shared_pages() {
        let child = |own: u64, inherited: u64, unshared: u64| Footprint {
            own: own << 20,
            unstageable: 0,
            inherited: inherited << 20,
            unshared: unshared << 20,
            inherited_mappings: 100,
            others_excess: 0,
        };
        assert!(child(8, 0, 0).is_worth_staging());
        assert!(child(0, 256, 1).is_worth_staging());
        assert!(!child(8, 0, 256).is_worth_staging());
        assert!(!child(1, 1, 1).is_worth_staging());
        let late = |child| Footprint {
            others_excess: 8 << 20,
            ..child
        };
        assert!(!late(child(0, 256, 1)).is_worth_staging());
        assert!(late(child(8, 256, 1)).is_worth_staging());
    }
}
