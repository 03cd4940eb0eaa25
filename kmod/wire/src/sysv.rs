// SPDX-License-Identifier: GPL-2.0
//! System V shared memory, semaphores and message queues. The agent reads what system calls expose. The module reports
//! `SEM_UNDO` adjustments, and restores the PIDs and timestamps of the recreated objects.

use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::I64;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;

wire_struct! {
    /// The fields common to all System V objects.
    pub struct Ipc, size = 40 {
        /// Its identifier.
        pub id: U32,
        /// Its key, 0 for none (`IPC_PRIVATE`).
        pub key: U32,
        /// Its permissions.
        pub mode: U32,
        /// Its owner.
        pub uid: U32,
        /// The group of its owner.
        pub gid: U32,
        /// UID of its creator.
        pub creator_uid: U32,
        /// GID of its creator.
        pub creator_gid: U32,
        /// [`OUTSIDE`] and the flags of the object's kind.
        pub flags: U32,
        /// ctime, seconds.
        pub changed: I64,
    }
}

/// A process outside the stream has it attached, used it last, waits on it, or has undo entries for it. A bit of
/// [`Ipc::flags`].
pub const OUTSIDE: u32 = 1;
/// A segment that is destroyed on the last detach (`SHM_DEST`). A bit of [`Ipc::flags`].
pub const SEGMENT_DOOMED: u32 = 2;
/// A segment that is locked in memory (`SHM_LOCK`). A bit of [`Ipc::flags`].
pub const SEGMENT_LOCKED: u32 = 4;
/// The object is too large for its records. A bit of [`Ipc::flags`].
pub const TOO_LARGE: u32 = 8;
/// A segment that nobody has attached. A bit of [`Ipc::flags`].
pub const SEGMENT_DETACHED: u32 = 16;
/// A semaphore set or queue that was never used, so that its users are unknown. A bit of [`Ipc::flags`].
pub const UNUSED: u32 = 32;
/// All flags.
pub const FLAGS: u32 =
    OUTSIDE | SEGMENT_DOOMED | SEGMENT_LOCKED | TOO_LARGE | SEGMENT_DETACHED | UNUSED;

/// Maximum semaphores of a migratable set.
pub const MAX_SEMAPHORES: usize = 4096;

wire_struct! {
    /// A shared memory segment that processes of the stream have attached. The inode number of its [`crate::file::File`]s
    /// is its identifier.
    pub struct SharedMemory, size = 72 {
        /// Identity and owner. The key is the original one, even if `IPC_RMID` has since cleared it.
        pub ipc: Ipc,
        /// Bytes.
        pub size: U64,
        /// When it was last attached, seconds; 0 for never.
        pub attached: I64,
        /// When it was last detached, seconds; 0 for never.
        pub detached: I64,
        /// PID of its creator, 0 if unknown.
        pub creator_pid: U32,
        /// PID of the process that attached or detached it last, 0 likewise.
        pub last_pid: U32,
    }
}
payload!(SharedMemory, SharedMemory);

wire_struct! {
    /// One semaphore of a set.
    pub struct Semaphore, size = 8 {
        /// Its value.
        pub value: U32,
        /// PID of the process that changed it last, 0 for none.
        pub pid: U32,
    }
}

wire_struct! {
    /// A semaphore set that processes of the stream use. The tail is an array of [`Semaphore`].
    pub struct SemaphoreSet, size = 48 {
        /// Identity and owner.
        pub ipc: Ipc,
        /// When an operation last changed it, seconds; 0 for never.
        pub operated: I64,
    }
}
payload!(SemaphoreSet, SemaphoreSet, tail = true);

wire_struct! {
    /// The `SEM_UNDO` adjustments for one set, applied when the last task that shares the undo list exits. The tail is one
    /// little-endian `i16` for each semaphore.
    pub struct SemaphoreUndo, size = 8 {
        /// Identifier of the [`SemaphoreSet`].
        pub set: U32,
        /// TID of the first thread with this undo list, which is the PID for the process's list. 0 for a task outside the
        /// stream.
        pub tid: U32,
    }
}
payload!(SemaphoreUndo, SemaphoreUndo, tail = true);

wire_struct! {
    /// A message queue that processes of the stream use.
    pub struct MessageQueue, size = 72 {
        /// Identity and owner.
        pub ipc: Ipc,
        /// `msg_qbytes`
        pub most: U64,
        /// When a message was last sent, seconds; 0 for never.
        pub sent: I64,
        /// When one was last received, seconds; 0 for never.
        pub received: I64,
        /// PID of the process that sent last, 0 for none.
        pub sender_pid: U32,
        /// PID of the process that received last, 0 for none.
        pub receiver_pid: U32,
    }
}
payload!(MessageQueue, MessageQueue);

wire_struct! {
    /// A queued message, in order. The tail is a chunk of its data.
    pub struct QueuedMessage, size = 16 {
        /// Identifier of the [`MessageQueue`].
        pub queue: U32,
        /// 1 if the next record continues this message.
        pub goes_on: U32,
        /// Its type.
        pub kind: I64,
    }
}
payload!(QueuedMessage, QueuedMessage, tail = true);
