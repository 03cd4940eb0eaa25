// SPDX-License-Identifier: GPL-2.0

//! Captures `SEM_UNDO` adjustments. The agent can read all other System V IPC state itself.

use crate::kx::prelude::*;
use crate::kx::sysv;
use crate::resources::files::Files;
use crate::resources::records::Records;
use crate::resources::sharing::Owners;
use pmig_wire::sysv::SemaphoreUndo;
use zerocopy::little_endian::U32;

/// Captures the adjustments of these processes, and those of others in the IPC namespace, which show that a set is
/// shared.
pub(crate) fn capture(records: &mut Records, files: &Files, owners: &Owners) -> Result {
    let Some(any) = files.any_task() else {
        return Ok(());
    };
    let mut bytes = KVVec::new();
    sysv::undos(any, |undo| {
        bytes.clear();
        for adjustment in undo.adjustments {
            bytes.extend_from_slice(&adjustment.to_le_bytes(), GFP_KERNEL)?;
        }
        let record = SemaphoreUndo {
            set: U32::new(undo.set),
            tid: U32::new(owners.find(undo.owner)),
        };
        records.add_with_tail(&record, &bytes)
    })
}
