// SPDX-License-Identifier: GPL-2.0

//! System V IPC: shared memory, semaphores and message queues.

mod capture;
mod restore;

pub(crate) use capture::capture;
pub(crate) use restore::restore_queue;
pub(crate) use restore::restore_segment;
pub(crate) use restore::restore_set;
