// SPDX-License-Identifier: GPL-2.0

//! Puts data back into a pipe or socket that other processes use meanwhile, which no system call can do in one step.

mod pipe;
mod socket;

use self::pipe::PipeData;
use self::socket::SocketData;
use super::file::FileRef;
use crate::kx::prelude::*;

enum Data {
    Pipe(PipeData),
    Socket(SocketData),
}

/// Data for one file. Its memory is allocated in advance, so that [`Requeue::apply`] cannot fail.
pub(crate) struct Requeue {
    file: FileRef,
    /// Whether it goes behind what is queued, instead of before.
    is_last: bool,
    data: Data,
}

// SAFETY: Its pages and socket buffers are in no queue, and not bound to the task that allocated them.
unsafe impl Send for Requeue {}

impl Requeue {
    /// Fails unless `file` is a pipe, or without `is_last` a connected unix or TCP socket.
    pub(crate) fn new(file: FileRef, is_last: bool) -> Result<Self> {
        let data = match PipeData::new(&file) {
            Some(data) => Data::Pipe(data),
            None if is_last => return Err(EINVAL),
            None => Data::Socket(SocketData::new(&file)?),
        };
        Ok(Self {
            file,
            is_last,
            data,
        })
    }

    pub(crate) fn is_for(&self, file: &FileRef, is_last: bool) -> bool {
        (self.file.key(), self.is_last) == (file.key(), is_last)
    }

    /// Adds a part of a byte stream, or one message.
    pub(crate) fn push(&mut self, bytes: &[u8]) -> Result {
        match &mut self.data {
            Data::Pipe(data) => data.push(&self.file, bytes),
            Data::Socket(data) => data.push(bytes),
        }
    }

    /// Queues the data, and wakes the readers.
    pub(crate) fn apply(self) {
        match self.data {
            Data::Pipe(data) => data.apply(&self.file, self.is_last),
            Data::Socket(data) => data.apply(),
        }
    }
}
