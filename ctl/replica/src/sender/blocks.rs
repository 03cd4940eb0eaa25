// SPDX-License-Identifier: GPL-2.0
//! The size and the block digests of a file in the replica.

use crate::digest::Digest;
use crate::digest::FileHasher;
use crate::digest::HashKey;
use crate::digest::BLOCK;
use crate::digest::UNKNOWN;
use std::ops::Range;

const HOLE: Digest = [0; 16];
/// Digests are stored in groups of so many blocks, so that large holes take no memory.
const GROUP: u64 = 512;

/// Most files have one block, and there may be millions.
#[derive(Debug, Default)]
pub(super) struct Blocks {
    size: u64,
    first: Digest,
    rest: Option<Box<Groups>>,
}

#[derive(Debug, Default)]
struct Groups {
    /// The digests that are not holes.
    data_blocks: u64,
    /// Sorted by their first blocks. Missing digests are holes.
    all: Vec<(u64, Vec<Digest>)>,
}

impl Groups {
    /// Returns the former digest of `block`, in a file that has `blocks`.
    fn replace(&mut self, block: u64, digest: Digest, blocks: u64) -> Digest {
        let (first, index) = (block / GROUP * GROUP, (block % GROUP) as usize);
        let position = self
            .all
            .binary_search_by_key(&first, |group| group.0)
            .unwrap_or_else(|position| {
                let capacity = blocks.saturating_sub(first).min(GROUP);
                self.all.reserve_exact(usize::from(self.all.is_empty()));
                self.all
                    .insert(position, (first, Vec::with_capacity(capacity as usize)));
                position
            });
        let digests = &mut self.all[position].1;
        digests.resize(digests.len().max(index + 1), HOLE);
        let old = std::mem::replace(&mut digests[index], digest);
        self.data_blocks += u64::from(digest != HOLE);
        self.data_blocks -= u64::from(old != HOLE);
        old
    }

    /// Turns blocks into holes. Returns whether any had data.
    fn punch(&mut self, Range { start, end }: Range<u64>) -> bool {
        let skipped = self.all.partition_point(|group| group.0 + GROUP <= start);
        let before = self.data_blocks;
        for (first, digests) in self.all[skipped..]
            .iter_mut()
            .take_while(|group| group.0 < end)
        {
            for digest in digests
                .iter_mut()
                .take((end - *first) as usize)
                .skip(start.saturating_sub(*first) as usize)
            {
                self.data_blocks -= u64::from(std::mem::replace(digest, HOLE) != HOLE);
            }
        }
        self.data_blocks != before
    }
}

impl Blocks {
    pub(super) fn size(&self) -> u64 {
        self.size
    }

    pub(super) fn digest(&self, key: &HashKey) -> Digest {
        let mut hasher = FileHasher::new(key, self.size);
        let groups = self.rest.iter().flat_map(|rest| &rest.all);
        let rest = groups.flat_map(|(first, digests)| (*first..).zip(digests));
        for (block, digest) in [(0, &self.first)].into_iter().chain(rest) {
            if *digest != HOLE {
                hasher.add(block, digest);
            }
        }
        hasher.finish()
    }

    /// Returns about how many bytes are not in holes.
    pub(super) fn allocated(&self) -> u64 {
        let rest = self.rest.as_ref().map_or(0, |rest| rest.data_blocks);
        (u64::from(self.first != HOLE) + rest) * BLOCK
    }

    /// Returns whether the block had another digest.
    pub(super) fn replace(&mut self, block: u64, digest: Digest) -> bool {
        let old = match block {
            0 => std::mem::replace(&mut self.first, digest),
            _ => {
                self.rest
                    .get_or_insert_default()
                    .replace(block, digest, self.size.div_ceil(BLOCK))
            }
        };
        old != digest
    }

    /// Turns the blocks that overlap `bytes` into holes. Returns whether any had data.
    pub(super) fn punch(&mut self, bytes: &Range<u64>) -> bool {
        let blocks = bytes.start / BLOCK..bytes.end.div_ceil(BLOCK);
        let had_first = blocks.contains(&0) && self.replace(0, HOLE);
        self.rest.as_mut().is_some_and(|rest| rest.punch(blocks)) || had_first
    }

    /// Follows a truncation of the replica. Returns the bytes that have to be compared because of it.
    pub(super) fn resize(&mut self, size: u64) -> Range<u64> {
        let kept = size.min(self.size);
        self.size = size;
        self.punch(&(kept..u64::MAX));
        if !kept.is_multiple_of(BLOCK) {
            self.replace(kept / BLOCK, UNKNOWN);
        }
        kept / BLOCK * BLOCK..size
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_allocated_size_follows_writes_holes_and_truncation() {
        let mut blocks = Blocks::default();
        blocks.resize(1000 * BLOCK);
        for block in [0, 1, 1, 999] {
            blocks.replace(block, [1; 16]);
        }
        assert_eq!(blocks.allocated(), 3 * BLOCK);
        assert!(blocks.punch(&(0..BLOCK)));
        assert!(!blocks.punch(&(0..BLOCK)));
        blocks.resize(2 * BLOCK);
        assert_eq!(blocks.allocated(), BLOCK);
    }
}
