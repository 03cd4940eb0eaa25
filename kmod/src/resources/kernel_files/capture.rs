// SPDX-License-Identifier: GPL-2.0

//! Captures the unread text of procfs, sysfs and cgroup2 files.

use crate::kx::prelude::*;
use crate::kx::seq_file::SeqFile;
use crate::resources::files::Files;
use crate::resources::records::Records;
use pmig_wire::kernel_file::KernelText;
use pmig_wire::kernel_file::KERNEL_TEXT_FIRST;
use pmig_wire::kernel_file::KERNEL_TEXT_INCOMPLETE;
use pmig_wire::kernel_file::MAX_KERNEL_TEXT;
use zerocopy::FromZeros;

/// Captures each `seq_file` that has been read from, with the rest of its text if the processes are frozen.
pub(crate) fn capture(records: &mut Records, files: &Files, is_frozen: bool) -> Result {
    let mut room = MAX_KERNEL_TEXT;
    for (id, file, _) in files.with_descriptors() {
        let Some(seq) = SeqFile::of(file).filter(SeqFile::is_being_read) else {
            continue;
        };
        let mut first = KernelText::new_zeroed();
        first.file.set(id);
        first.position.set(file.position());
        let mut guard = is_frozen.then(|| seq.try_lock()).flatten();
        let is_read = guard
            .as_mut()
            .is_some_and(|own| own.read_ahead(room).is_ok());
        let mut text = guard.as_ref().map_or(&[][..], |own| own.unread());
        room = room.saturating_sub(text.len());
        first.flags.set(KERNEL_TEXT_FIRST);
        if is_frozen && !is_read {
            first.flags.set(KERNEL_TEXT_FIRST | KERNEL_TEXT_INCOMPLETE);
            text = &[];
        }
        for (record, piece) in first.pieces(text) {
            records.add_with_tail(&record, piece)?;
        }
    }
    Ok(())
}
