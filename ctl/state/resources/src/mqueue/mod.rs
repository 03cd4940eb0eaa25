// SPDX-License-Identifier: GPL-2.0
//! POSIX message queues.
//!
//! A queue migrates if only the tree has it open, whether or not it still has a name. One that the tree has closed
//! stays. The references to its dentry reveal other holders. The module reads the messages without dequeuing them,
//! which no system call can, and the `mq_notify` registration.
//!
//! A queue is created with the real UID whose `RLIMIT_MSGQUEUE` it is charged to. Closing a file descriptor cancels
//! `mq_notify`, which is why that comes last. A blocked call simply restarts, since its timeout is absolute. Cleanup
//! unlinks a name only while it still refers to the same queue.

pub(crate) mod capture;
pub(crate) mod codec;
pub(crate) mod resource;
pub(crate) mod restore;
