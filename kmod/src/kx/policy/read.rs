// SPDX-License-Identifier: GPL-2.0

//! Reads a `struct mempolicy` under the lock of its owner.

use super::Policy;
use crate::kx::compat::container_of;
use crate::kx::file::FileRef;
use crate::kx::live::read_once;
use crate::kx::sync::ReadGuard;
use crate::kx::task::Task;
use crate::sys;
use crate::sys::btf;
use core::ops::Range;
use kernel::bindings;
use kernel::page::PAGE_SHIFT;
use pmig_wire::mempolicy::MemoryPolicy;
use pmig_wire::mempolicy::BALANCING;
use pmig_wire::mempolicy::NO_NODE;
use pmig_wire::mempolicy::RELATIVE_NODES;
use pmig_wire::mempolicy::STATIC_NODES;
use zerocopy::FromZeros;

impl Policy {
    /// Copies a policy as the system call that made it requested it.
    ///
    /// # Safety
    ///
    /// `policy` is null, or valid during the call.
    unsafe fn read(policy: *const btf::mempolicy) -> Option<Self> {
        if policy.is_null() {
            return None;
        }
        // SAFETY: By the safety requirement. `w` holds `user_nodemask` under these flags (`mpol_store_user_nodemask()`).
        let (mode, flags, home_node, nodes) = unsafe {
            let flags = u32::from((*policy).flags);
            let nodes = match flags & sys::PMIG_MPOL_USER_NODEMASK_FLAGS {
                0 => &raw const (*policy).nodes,
                _ => btf::mempolicy_w::user_nodemask(&raw const (*policy).w),
            };
            let nodes = nodes
                .cast::<[u8; size_of::<bindings::nodemask_t>()]>()
                .read_volatile();
            ((*policy).mode, flags, (*policy).home_node, nodes)
        };
        let mut record = MemoryPolicy::new_zeroed();
        record.mode = u8::try_from(mode).unwrap_or(u8::MAX);
        for (kernel, ours) in [
            (bindings::MPOL_F_STATIC_NODES, STATIC_NODES),
            (bindings::MPOL_F_RELATIVE_NODES, RELATIVE_NODES),
            (bindings::MPOL_F_NUMA_BALANCING, BALANCING),
        ] {
            if flags & kernel != 0 {
                record.flags |= ours;
            }
        }
        record
            .home_node
            .set(u32::try_from(home_node).unwrap_or(NO_NODE));
        Some(Self { record, nodes })
    }

    /// Returns the policy of a thread.
    pub(crate) fn of_task(task: &Task) -> Option<Self> {
        let _lock = task.lock();
        // SAFETY: The policy of a task changes under the task lock (`do_set_mempolicy()`).
        unsafe { Self::read(read_once!(task.raw(), mempolicy).cast()) }
    }

    /// Returns the policy of a mapping.
    ///
    /// # Safety
    ///
    /// The caller holds the mmap lock.
    pub(in crate::kx) unsafe fn of_mapping(mapping: &bindings::vm_area_struct) -> Option<Self> {
        // SAFETY: The policy of a mapping changes with the mmap lock held for writing (`vma_replace_policy()`).
        unsafe { Self::read(mapping.vm_policy.cast()) }
    }

    /// Returns the first range of a tmpfs file that has a policy and ends after byte `from`.
    pub(super) fn next_of_file(file: &FileRef, from: u64) -> Option<(Range<u64>, Self)> {
        let mapping = read_once!(file.raw(), f_mapping);
        // SAFETY: The file keeps its mapping. The host of a tmpfs mapping is a `shmem_inode_info`, whose `policy.lock` protects
        // a tree of `sp_node`s with disjoint page ranges, and their policies (`mpol_shared_policy_lookup()`).
        unsafe {
            if !sys::shmem_mapping(mapping) {
                return None;
            }
            let shared =
                &raw mut (*container_of!((*mapping).host, btf::shmem_inode_info, vfs_inode)).policy;
            let _lock = ReadGuard::lock(&raw mut (*shared).lock);
            let mut node = (*shared).root.rb_node;
            let mut first = None;
            while !node.is_null() {
                let range = container_of!(node, btf::sp_node, nd);
                if (*range).end as u64 > from >> PAGE_SHIFT {
                    first = Some(range);
                    node = (*node).rb_left;
                } else {
                    node = (*node).rb_right;
                }
            }
            let first = first?;
            let bytes = ((*first).start as u64) << PAGE_SHIFT..((*first).end as u64) << PAGE_SHIFT;
            Some((bytes, Self::read((*first).policy.cast())?))
        }
    }
}
