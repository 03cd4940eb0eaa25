// SPDX-License-Identifier: GPL-2.0
//! The image of System V IPC objects.

use crate::file::OpenFile;
use pmig_wire::file::FileKind;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use pmig_wire::sysv::MessageQueue;
use pmig_wire::sysv::Semaphore;
use pmig_wire::sysv::SemaphoreSet;
use pmig_wire::sysv::SemaphoreUndo;
use pmig_wire::sysv::SharedMemory;

/// Prefix of the file name of a shared memory segment (ipc/shm.c); the key follows.
const SEGMENT: &[u8] = b"/SYSV";

/// The System V IPC objects of a tree.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sysv {
    /// Shared memory segments that the processes have attached.
    pub segments: Vec<SharedMemory>,
    /// Semaphore sets.
    pub sets: Vec<Semaphores>,
    /// `SEM_UNDO` adjustments, applied when threads exit.
    pub undos: Vec<Undo>,
    /// Message queues.
    pub queues: Vec<MessageQueue>,
    /// Queued messages, in order for each queue.
    pub messages: Vec<SysvMessage>,
}

/// A semaphore set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Semaphores {
    /// The fixed part.
    pub set: SemaphoreSet,
    /// Its semaphores.
    pub all: Vec<Semaphore>,
}

/// The `SEM_UNDO` adjustments of one set, applied when the last thread that shares the undo list exits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Undo {
    /// The fixed part.
    pub undo: SemaphoreUndo,
    /// One adjustment per semaphore.
    pub adjustments: Vec<i16>,
}

/// A queued message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SysvMessage {
    /// Identifier of its queue.
    pub queue: u32,
    /// Its type.
    pub kind: i64,
    /// Its payload.
    pub bytes: Vec<u8>,
}

impl OpenFile {
    /// Returns whether it is a System V shared memory segment.
    pub fn is_segment(&self) -> bool {
        self.kind() == FileKind::Memfd && self.path.starts_with(SEGMENT)
    }

    /// Returns the shmid of a segment, which is its inode number.
    pub fn segment_id(&self) -> Option<u32> {
        let id = u32::try_from(self.file.inode.get()).ok();
        id.filter(|_| self.is_segment())
    }

    /// Returns the key that a segment was created with.
    pub fn segment_key(&self) -> Option<u32> {
        let key = self.path.strip_prefix(SEGMENT)?.get(..8)?;
        u32::from_str_radix(std::str::from_utf8(key).ok()?, 16).ok()
    }
}

/// Returns whether a mapping is an attached segment.
pub fn is_attached(one: &Vma) -> bool {
    one.flags.get() & vma::SYSV != 0
}
