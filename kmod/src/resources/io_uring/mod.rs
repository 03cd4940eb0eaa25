// SPDX-License-Identifier: GPL-2.0

//! io_uring instances.
//!
//! The module reads and fills the regions of a ring through the kernel's own mapping, and charges pinned memory to the
//! restored process. Of a provided buffer ring the kernel keeps only the pages, which the module finds again in a
//! mapping of the process. An SQPOLL thread has the vessel's credentials until the module gives it those of a thread of
//! the program.
//!
//! A thread that waits for completions is parked inside the call. After an abort it continues to wait. On the
//! destination the system call restarts, or returns the number of SQEs that it had submitted, as after a signal. Idle
//! io-wq workers are not migrated.

mod capture;
mod restore;

pub(crate) use capture::add_registered;
pub(crate) use capture::capture;
pub(crate) use restore::restore_credentials;
pub(crate) use restore::restore_data;
pub(crate) use restore::restore_group;
pub(crate) use restore::restore_ring;
