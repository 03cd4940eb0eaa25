// SPDX-License-Identifier: GPL-2.0
//! System V shared memory, semaphores and message queues.
//!
//! These objects belong to the host. One migrates if only the tree uses it; one that nobody has used yet stays, with a
//! note. The source reads them with `IPC_STAT`, `GETALL` and `MSG_COPY`. The destination chooses their IDs through
//! `kernel.shm_next_id` and its siblings, and rebuilds `SEM_UNDO` adjustments with operations that leave the values
//! unchanged.
//!
//! The source removes its objects once its copies of the processes are dead. An aborting destination removes those that
//! it created, or the next agent does.

pub mod capture;
pub(crate) mod codec;
pub(crate) mod resource;
pub(crate) mod restore;
