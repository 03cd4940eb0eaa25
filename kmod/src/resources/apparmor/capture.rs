// SPDX-License-Identifier: GPL-2.0

//! Captures the AppArmor labels of threads, open files and sockets.

use crate::kx::file::FileRef;
use crate::kx::label;
use crate::kx::label::OfFile;
use crate::kx::label::OfTask;
use crate::kx::prelude::*;
use crate::kx::task::Task;
use crate::resources::files::Files;
use crate::resources::records::Records;
use pmig_wire::apparmor::FileLabel;
use pmig_wire::apparmor::Label;
use pmig_wire::apparmor::ThreadLabel;
use pmig_wire::apparmor::MAX_LABELS;
use pmig_wire::apparmor::MAX_NAME;
use pmig_wire::apparmor::PEER_SEEN;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;
use zerocopy::FromZeros;

/// The names of the labels that were found, in ID order.
pub(crate) struct LabelNames {
    names: KVVec<KVVec<u8>>,
    buffer: KVVec<u8>,
}

/// Returns the ID of the label `name`, adding it if it is new; 0 for no label.
fn number(names: &mut KVVec<KVVec<u8>>, name: &[u8]) -> Result<U32> {
    if name.is_empty() {
        return Ok(U32::new(0));
    }
    let place = names.iter().position(|known| known.as_slice() == name);
    let place = match place {
        Some(place) => place,
        None if names.len() >= MAX_LABELS => return Err(E2BIG),
        None => {
            let mut new = KVVec::with_capacity(name.len(), GFP_KERNEL)?;
            new.extend_from_slice(name, GFP_KERNEL)?;
            names.push(new, GFP_KERNEL)?;
            names.len().saturating_sub(1)
        }
    };
    let number = u32::try_from(place).map_err(|_| E2BIG)?;
    Ok(U32::new(number.saturating_add(1)))
}

impl LabelNames {
    /// Creates an empty collection.
    pub(crate) fn new() -> Result<Self> {
        let mut buffer = KVVec::with_capacity(MAX_NAME, GFP_KERNEL)?;
        buffer.resize(MAX_NAME, 0, GFP_KERNEL)?;
        Ok(Self {
            names: KVVec::new(),
            buffer,
        })
    }

    fn of_task(&mut self, task: &Task, which: OfTask) -> Result<U32> {
        let name = label::of_task(task, which, &mut self.buffer)?;
        number(&mut self.names, name)
    }

    /// Captures the labels of the threads of a process.
    pub(crate) fn threads(&mut self, records: &mut Records, threads: &[Task]) -> Result {
        for task in threads {
            let mut own = ThreadLabel::new_zeroed();
            own.label = self.of_task(task, OfTask::Own)?;
            own.previous = self.of_task(task, OfTask::Previous)?;
            own.next = self.of_task(task, OfTask::Next)?;
            own.bound = self.of_task(task, OfTask::Bound)?;
            if own == ThreadLabel::new_zeroed() {
                continue;
            }
            own.tid = U32::new(task.own_tid());
            own.token = U64::new(label::token(task));
            records.add(&own)?;
        }
        Ok(())
    }

    fn of_file(&mut self, file: &FileRef, which: OfFile) -> Result<U32> {
        let name = label::of_file(file, which, &mut self.buffer)?;
        number(&mut self.names, name)
    }

    /// Captures the labels of open files.
    pub(crate) fn files(&mut self, records: &mut Records, files: &Files) -> Result {
        for (id, file) in files.all().filter(|(_, file)| label::has_any(file)) {
            let mut own = FileLabel::new_zeroed();
            own.label = self.of_file(file, OfFile::Opener)?;
            own.socket = self.of_file(file, OfFile::Socket)?;
            own.peer = self.of_file(file, OfFile::Peer)?;
            if own == FileLabel::new_zeroed() {
                continue;
            }
            own.file = U32::new(id);
            own.allowed = U32::new(label::allowed(file));
            if label::is_peer_seen(file) {
                own.flags = U32::new(PEER_SEEN);
            }
            records.add(&own)?;
        }
        Ok(())
    }

    /// Captures the names of the labels.
    pub(crate) fn finish(&self, records: &mut Records) -> Result {
        for (name, id) in self.names.iter().zip(1..) {
            records.add_with_tail(&Label { id: U32::new(id) }, name)?;
        }
        Ok(())
    }
}
