// SPDX-License-Identifier: GPL-2.0
//! POSIX message queues: attributes, queued messages and notification. The module captures them; the agent recreates
//! them.

use crate::define::wire_enum;
use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;

/// The queued messages exceed [`MAX_MQUEUE_BYTES`]. A bit of [`Mqueue::flags`].
pub const MQUEUE_TOO_LARGE: u32 = 1;

/// Maximum bytes of messages in a migratable queue.
pub const MAX_MQUEUE_BYTES: u64 = 1 << 24;
/// Upper bound of priorities, exclusive (`MQ_PRIO_MAX`, include/uapi/linux/mqueue.h).
pub const PRIORITY_END: u32 = 32768;

wire_struct! {
    /// A queue that processes of the stream have open. Its name is the path of its [`crate::file::File`]s, unless they are
    /// [`crate::file::open::UNLINKED`].
    pub struct Mqueue, size = 40 {
        /// ID of the first [`crate::file::File`] that refers to it; the others have the same inode.
        pub file: U32,
        /// [`MQUEUE_TOO_LARGE`].
        pub flags: U32,
        /// `mq_maxmsg`
        pub most: U64,
        /// `mq_msgsize`
        pub size: U64,
        /// Its owner.
        pub uid: U32,
        /// The group of its owner.
        pub gid: U32,
        /// The user whose `RLIMIT_MSGQUEUE` it is charged to.
        pub payer: U32,
        /// Zero.
        pub reserved: U32,
    }
}
payload!(Mqueue, Mqueue, reserved = reserved);

wire_struct! {
    /// A queued message, in receive order. The tail is a chunk of its data.
    pub struct MqueueMessage, size = 16 {
        /// As [`Mqueue::file`].
        pub file: U32,
        /// Its priority.
        pub priority: U32,
        /// 1 if this record continues the message of the previous one.
        pub goes_on: U32,
        /// Zero.
        pub reserved: U32,
    }
}
payload!(
    MqueueMessage,
    MqueueMessage,
    tail = true,
    reserved = reserved
);

wire_enum! {
    /// The `sigev_notify` of `mq_notify(3)`. Wire values are stable; 0 is invalid.
    pub enum NotificationKind: u32 {
        /// `SIGEV_SIGNAL`
        Signal = 1,
        /// `SIGEV_NONE`: no notification, but no other process can register.
        Nothing = 2,
        /// `SIGEV_THREAD`, or an unknown kind.
        Other = 3,
    }
}

wire_struct! {
    /// The `mq_notify(3)` registration of a queue.
    pub struct MqueueNotification, size = 24 {
        /// As [`Mqueue::file`].
        pub file: U32,
        /// PID of the process, 0 for one that is not in the stream or has no descriptor of the queue.
        pub pid: U32,
        /// A [`NotificationKind`].
        pub kind: U32,
        /// The signal.
        pub signal: U32,
        /// `sigev_value`
        pub value: U64,
    }
}
payload!(MqueueNotification, MqueueNotification);
