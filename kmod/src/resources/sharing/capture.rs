// SPDX-License-Identifier: GPL-2.0

//! Captures threads that have unshared their `files_struct`, `fs_struct` or semaphore undo list from their process.

use crate::kx::prelude::*;
use crate::kx::task::Task;
use crate::resources::files::Files;
use crate::resources::records::Records;
use kernel::rbtree::RBTree;
use pmig_wire::thread::Apart;
use zerocopy::little_endian::U32;
use zerocopy::FromZeros;

/// Maps the address of each such structure to its first user: a TID, or the PID for a process's own, which is captured
/// with the process.
pub(crate) struct Owners(RBTree<usize, u32>);

impl Owners {
    /// Collects the structures of these processes.
    pub(crate) fn of(leaders: &[&Task]) -> Result<Self> {
        let mut owners = RBTree::new();
        for leader in leaders.iter().rev() {
            let own = leader.first_alive().tables();
            for address in [own.descriptors, own.directories, own.undo] {
                owners.try_create_and_insert(address, leader.own_tgid(), GFP_KERNEL)?;
            }
        }
        Ok(Self(owners))
    }

    /// Returns the first user of the structure at `address`, or 0 if it is outside the captured processes.
    pub(crate) fn find(&self, address: usize) -> u32 {
        self.0.get(&address).copied().unwrap_or(0)
    }

    /// Returns the first user of the structure at `address`, making that `tid` if there is none yet.
    fn find_or_add(&mut self, address: usize, tid: u32) -> Result<u32> {
        match self.find(address) {
            0 => {
                self.0.try_create_and_insert(address, tid, GFP_KERNEL)?;
                Ok(tid)
            }
            owner => Ok(owner),
        }
    }
}

/// Captures each unshared structure with the first thread that uses it. `threads` are those of the process, and `first`
/// is its first live thread.
pub(crate) fn capture(
    records: &mut Records,
    first: &Task,
    threads: &[Task],
    files: &mut Files,
    owners: &mut Owners,
) -> Result {
    let common = first.tables();
    for thread in threads {
        if thread == first || thread.is_exiting() || thread.is_kernel_thread() {
            continue;
        }
        let (tid, own) = (thread.own_tid(), thread.tables());
        let mut owner = |own: usize, common: usize| match own {
            // It gets its own undo list once it has something to undo.
            0 => Ok(tid),
            own if own == common => Ok(0),
            own => owners.find_or_add(own, tid),
        };
        let mut apart = Apart::new_zeroed();
        apart.tid = U32::new(tid);
        apart.descriptors = U32::new(owner(own.descriptors, common.descriptors)?);
        apart.directories = U32::new(owner(own.directories, common.directories)?);
        apart.undo = U32::new(owner(own.undo, common.undo)?);
        if [apart.descriptors, apart.directories, apart.undo] == [U32::ZERO; 3] {
            continue;
        }
        if apart.directories == apart.tid {
            apart.working_directory = U32::new(files.working_directory(thread)?);
            apart.root_directory = U32::new(files.root_directory(thread)?);
            apart.umask = U32::new(thread.umask());
        }
        records.add(&apart)?;
        if apart.descriptors == apart.tid {
            files.own_descriptors(records, thread)?;
        } else if apart.descriptors != U32::ZERO {
            files.calls_of_sharer(thread)?;
        }
    }
    Ok(())
}
