// SPDX-License-Identifier: GPL-2.0

//! Captures the NUMA memory policies of threads and files. Those of VMAs are captured with the VMAs.

use crate::kx::policy::Policy;
use crate::kx::prelude::*;
use crate::kx::task::Task;
use crate::resources::files::Files;
use crate::resources::records::Records;
use pmig_wire::mempolicy::FilePolicy;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;

/// Captures the policy of a thread, if it has one. `tid` is the TID in its thread record.
pub(crate) fn of_thread(records: &mut Records, task: &Task, tid: U32) -> Result {
    if let Some(own) = Policy::of_task(task) {
        let mut policy = own.record();
        policy.tid = tid;
        records.add_with_tail(&policy, own.nodes())?;
    }
    Ok(())
}

/// Captures the policies of all known files.
pub(crate) fn of_files(records: &mut Records, files: &Files) -> Result {
    for (id, file) in files.all() {
        for (range, shared) in Policy::of_file(file) {
            let mut policy = shared.record();
            policy.start = U64::new(range.start);
            policy.end = U64::new(range.end);
            let file = U32::new(id);
            records.add_with_tail(&FilePolicy { file, policy }, shared.nodes())?;
        }
    }
    Ok(())
}
