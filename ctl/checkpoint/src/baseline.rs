// SPDX-License-Identifier: GPL-2.0
//! The page digests of a chain (a full checkpoint and its increments), with which the next incremental checkpoint skips
//! unchanged pages.
//!
//! Dirty tracking would save reading the clean pages. But it would keep the program's huge pages split for its whole life,
//! end with the agent, and not cover files.

use crate::error::ReadError;
use crate::format;
use crate::format::Object;
use crate::format::PAGE;
use crate::reader::Checkpoint;
use pmig_proto::MigrationId;
use std::collections::HashMap;

pub(crate) type Digest = [u8; 16];

pub(crate) fn digest(page: &[u8]) -> Digest {
    blake3::hash(page)
        .as_bytes()
        .first_chunk()
        .copied()
        .unwrap_or_default()
}

/// What a chain has. The default is an empty chain.
#[derive(Debug, Default)]
pub struct Baseline {
    /// The ID of its last file.
    pub(crate) last: Option<MigrationId>,
    pub(crate) sizes: Vec<u64>,
    pub(crate) frames: usize,
    digests: HashMap<Object, HashMap<u64, Digest>>,
}

impl Baseline {
    /// Computes that of a checkpoint.
    pub fn of(checkpoint: &Checkpoint) -> Result<Self, ReadError> {
        let mut own = Self {
            last: Some(checkpoint.id()),
            sizes: checkpoint.sizes().to_vec(),
            frames: checkpoint.frames,
            digests: HashMap::new(),
        };
        checkpoint.for_each(|object, start, pages| {
            for (offset, page) in (start..)
                .step_by(PAGE as usize)
                .zip(pages.chunks(PAGE as usize))
            {
                own.update(object, offset, page);
            }
        })?;
        Ok(own)
    }

    /// Returns whether the next checkpoint should be an increment. A full one is due when the increments outweigh the last.
    pub fn takes_increment(&self) -> bool {
        let has_room = self.sizes.len() < format::MAX_CHAIN && self.frames < format::MAX_FRAMES / 2;
        has_room
            && self
                .sizes
                .split_first()
                .is_some_and(|(full, rest)| rest.iter().sum::<u64>() < *full)
    }

    /// Returns roughly how much memory it takes.
    pub fn bytes(&self) -> usize {
        self.digests
            .values()
            .map(|all| all.capacity() * size_of::<(u64, Digest)>())
            .sum()
    }

    pub(crate) fn has(&self, object: Object, offset: u64, page: &[u8]) -> bool {
        let known = self.digests.get(&object).and_then(|all| all.get(&offset));
        known.is_some_and(|known| *known == digest(page))
    }

    /// Records a page. Returns whether it has changed.
    pub(crate) fn update(&mut self, object: Object, offset: u64, page: &[u8]) -> bool {
        let new = digest(page);
        self.digests.entry(object).or_default().insert(offset, new) != Some(new)
    }
}
