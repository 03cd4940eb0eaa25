// SPDX-License-Identifier: GPL-2.0
//! The image of POSIX message queues.

use crate::file::OpenFile;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use pmig_wire::mqueue::Mqueue;
use pmig_wire::mqueue::MqueueNotification;

/// `NAME_MAX`.
const MAX_NAME: usize = 255;

/// A POSIX message queue with its messages and `mq_notify` registration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PosixQueue {
    /// The fixed part.
    pub queue: Mqueue,
    /// Queued messages, in receive order.
    pub messages: Vec<PosixMessage>,
    /// The `mq_notify` registration, if any.
    pub notification: Option<MqueueNotification>,
}

/// A queued message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PosixMessage {
    /// Its priority.
    pub priority: u32,
    /// Its payload.
    pub bytes: Vec<u8>,
}

impl PosixQueue {
    /// Returns the ID of the first open file that refers to it.
    pub fn id(&self) -> u32 {
        self.queue.file.get()
    }
}

impl OpenFile {
    /// Returns the queue name as the `mq_open` system call takes it; `None` for an unlinked queue.
    pub fn queue_name(&self) -> Option<&[u8]> {
        let is_named = self.kind() == FileKind::MessageQueue && !self.has(open::UNLINKED);
        let name = self.path.strip_prefix(b"/").filter(|_| is_named)?;
        let is_good = !name.is_empty() && name.len() <= MAX_NAME && !name.contains(&b'/');
        is_good.then_some(name)
    }
}
