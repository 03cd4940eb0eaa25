// SPDX-License-Identifier: GPL-2.0
//! The entry points of the codec.

use crate::codec::decode;
use crate::codec::encode;
use crate::codec::validate;
use crate::engine::stage::ModuleRecords;
use crate::engine::states::States;
use pmig_image::error::ImageError;
use pmig_image::tree::Tree;
use pmig_image::tree::Uses;

/// The conversions between a [`Tree`] and its records, which need all resources.
pub trait TreeCodec: Sized {
    /// Decodes and validates a complete record stream.
    fn from_records(bytes: &[u8]) -> Result<Self, ImageError>;

    /// Encodes the tree as a record stream.
    fn to_records(&self) -> Vec<u8>;

    /// Encodes the records that the module restores into the vessel of the process at index `place`: memory, zombie
    /// children, threads, registers, restart blocks, seccomp filters, labels, pending signals, timers, resource usage.
    ///
    /// - `host_tid` maps a TID of the image to that of the restored thread. The result is `None` if it fails for one.
    /// - `descriptor` maps a file ID to the agent's fd.
    /// - `donors` are processes in the user namespace that the vessels enter, one per real UID.
    fn restore_records(
        &self,
        place: usize,
        uses: &Uses<'_>,
        host_tid: impl Fn(u32) -> Option<u32>,
        descriptor: impl Fn(u32) -> Option<u32>,
        donors: &[u32],
    ) -> Option<Vec<u8>>;

    /// Checks that the image has everything needed to resume the processes. A survey, for example, lacks registers.
    fn require_complete(&self) -> Result<(), ImageError>;
}

impl TreeCodec for Tree {
    fn from_records(bytes: &[u8]) -> Result<Self, ImageError> {
        let tree = decode::decode(bytes)?;
        validate::validate(&tree)?;
        Ok(tree)
    }

    fn to_records(&self) -> Vec<u8> {
        encode::encode(self)
    }

    fn restore_records(
        &self,
        place: usize,
        uses: &Uses<'_>,
        host_tid: impl Fn(u32) -> Option<u32>,
        descriptor: impl Fn(u32) -> Option<u32>,
        donors: &[u32],
    ) -> Option<Vec<u8>> {
        let process = ModuleRecords {
            index: place,
            uses,
            tasks: &[],
            states: &States::default(),
            descriptor: &descriptor,
        };
        encode::restore_records(self, &process, host_tid, donors)
    }

    fn require_complete(&self) -> Result<(), ImageError> {
        validate::require_complete(self)
    }
}
