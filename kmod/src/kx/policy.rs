// SPDX-License-Identifier: GPL-2.0

//! NUMA memory policies of threads, VMAs and tmpfs files.

use crate::kx::file::FileRef;
use crate::kx::task::Task;
use crate::sys;
use core::ops::Range;
use kernel::bindings;
use pmig_wire::policy::MemoryPolicy;
use pmig_wire::policy::BALANCING;
use pmig_wire::policy::NO_NODE;
use pmig_wire::policy::RELATIVE_NODES;
use pmig_wire::policy::STATIC_NODES;
use zerocopy::FromZeros;

/// A snapshot of a memory policy, taken under its lock.
pub(crate) struct Policy(sys::pmig_policy);

impl Policy {
    /// Returns the policy of a thread, if it has one.
    pub(crate) fn of_task(task: &Task) -> Option<Self> {
        let mut read = sys::pmig_policy::default();
        // SAFETY: The task is alive; the call takes the lock that guards its policy.
        unsafe { sys::pmig_task_policy(task.as_ptr(), &mut read) }.then_some(Self(read))
    }

    /// Returns the policy of a VMA, if it has one.
    ///
    /// # Safety
    ///
    /// The mmap lock of the VMA's mm must be held.
    pub(super) unsafe fn of_mapping(mapping: &bindings::vm_area_struct) -> Option<Self> {
        let mut read = sys::pmig_policy::default();
        // SAFETY: Guaranteed by the caller.
        unsafe { sys::pmig_vma_policy(mapping, &mut read) }.then_some(Self(read))
    }

    /// Returns the shared policies of a tmpfs file with their byte ranges, in ascending order.
    pub(crate) fn of_file(file: &FileRef) -> impl Iterator<Item = (Range<u64>, Self)> + '_ {
        let mut from = 0u64;
        core::iter::from_fn(move || {
            let (mut start, mut end) = (from, from);
            let mut read = sys::pmig_policy::default();
            // SAFETY: The file is alive; the call takes the lock that guards its policies. What it writes lives as long as it.
            let found = unsafe {
                sys::pmig_file_policy(
                    file.as_ptr(),
                    from,
                    &raw mut start,
                    &raw mut end,
                    &raw mut read,
                )
            };
            from = end;
            found.then_some((start..end, Self(read)))
        })
    }

    /// Returns the wire record, with its owner left unset.
    pub(crate) fn record(&self) -> MemoryPolicy {
        let mut record = MemoryPolicy::new_zeroed();
        record.mode = u8::try_from(self.0.mode).unwrap_or(u8::MAX);
        for (kernel, ours) in [
            (bindings::MPOL_F_STATIC_NODES, STATIC_NODES),
            (bindings::MPOL_F_RELATIVE_NODES, RELATIVE_NODES),
            (bindings::MPOL_F_NUMA_BALANCING, BALANCING),
        ] {
            if u32::from(self.0.flags) & kernel != 0 {
                record.flags |= ours;
            }
        }
        record
            .home_node
            .set(u32::try_from(self.0.home_node).unwrap_or(NO_NODE));
        record
    }

    /// Returns the node mask as bytes, without trailing zeros.
    pub(crate) fn nodes(&self) -> &[u8] {
        let last = self.0.nodes.iter().rposition(|byte| *byte != 0);
        let length = last.map_or(0, |index| index.saturating_add(1));
        self.0.nodes.get(..length).unwrap_or(&[])
    }
}
