// SPDX-License-Identifier: GPL-2.0
//! Batches system calls of the restore helper into one list. A round trip to the helper for each file would cost more
//! than the calls themselves.

use crate::restorer::error::VesselError;
use crate::restorer::fdstore::FileRestorer;
use crate::restorer::syscall_list::Call;
use crate::restorer::syscall_list::List;

/// Number of files, or pairs of files, created by one list. Each needs additional file descriptors while the list runs.
pub(crate) const BATCH: usize = 256;

/// Queued system calls.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    list: List,
    /// IDs of open files, each with the call that returns its fd.
    kept: Vec<(u32, Call)>,
    count: usize,
}

impl FileRestorer<'_> {
    /// Queues the system calls that create the open file `id`. `fill` returns the call whose result is the fd.
    pub(crate) fn add(
        &self,
        id: u32,
        fill: impl FnOnce(&mut List) -> Call,
    ) -> Result<(), VesselError> {
        self.add_some(|list, kept| kept.push((id, fill(list))))
    }

    /// Queues system calls. `fill` records the open files that they create.
    pub(crate) fn add_some(
        &self,
        fill: impl FnOnce(&mut List, &mut Vec<(u32, Call)>),
    ) -> Result<(), VesselError> {
        let is_full = {
            let mut batch = self.batch.borrow_mut();
            let Batch { list, kept, count } = &mut *batch;
            fill(list, kept);
            *count += 1;
            *count >= BATCH
        };
        match is_full {
            true => self.flush(),
            false => Ok(()),
        }
    }

    /// Executes the queued calls.
    pub(crate) fn flush(&self) -> Result<(), VesselError> {
        let Batch { list, kept, .. } = self.batch.take();
        let answers = self.restore_helper.run(&list)?;
        for (id, call) in kept {
            self.keep(id, answers.of(call) as u32);
        }
        Ok(())
    }
}
