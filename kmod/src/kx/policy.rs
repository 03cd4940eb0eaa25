// SPDX-License-Identifier: GPL-2.0

//! NUMA memory policies of threads, mappings and tmpfs files (mm/mempolicy.c).

#[cfg(CONFIG_NUMA)]
mod read;

use crate::kx::file::FileRef;
use core::ops::Range;
use kernel::bindings;
use pmig_wire::mempolicy::MemoryPolicy;

/// A copy of a `struct mempolicy`.
pub(crate) struct Policy {
    record: MemoryPolicy,
    nodes: [u8; size_of::<bindings::nodemask_t>()],
}

#[cfg(not(CONFIG_NUMA))]
impl Policy {
    pub(crate) fn of_task(_task: &super::task::Task) -> Option<Self> {
        None
    }

    /// # Safety
    ///
    /// As with `CONFIG_NUMA`.
    pub(super) unsafe fn of_mapping(_mapping: &bindings::vm_area_struct) -> Option<Self> {
        None
    }

    fn next_of_file(_file: &FileRef, _from: u64) -> Option<(Range<u64>, Self)> {
        None
    }
}

impl Policy {
    /// Iterates over the policies of a tmpfs file and their byte ranges, in ascending order.
    pub(crate) fn of_file(file: &FileRef) -> impl Iterator<Item = (Range<u64>, Self)> + '_ {
        let mut from = 0;
        core::iter::from_fn(move || {
            Self::next_of_file(file, from).inspect(|(range, _)| from = range.end)
        })
    }

    /// Returns the record, without its owner.
    pub(crate) fn record(&self) -> MemoryPolicy {
        self.record
    }

    /// Returns the node mask without trailing zero bytes.
    pub(crate) fn nodes(&self) -> &[u8] {
        let last = self.nodes.iter().rposition(|byte| *byte != 0);
        let length = last.map_or(0, |index| index.saturating_add(1));
        self.nodes.get(..length).unwrap_or(&[])
    }
}
