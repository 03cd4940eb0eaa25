// SPDX-License-Identifier: GPL-2.0
//! io_uring instances.
//!
//! An idle ring consists of two memory regions, the kernel's positions in its two queues, and what is registered. File
//! I/O completes only while its threads run, so a tree with requests in flight is thawed for a moment and frozen again.
//!
//! Buffers are registered once their pages have arrived. A single-issuer ring is created disabled, and the thread that
//! enables it becomes the issuer. An SQPOLL thread belongs to the process that creates the ring, as does the memory of
//! `IORING_SETUP_NO_MMAP`, so the vessel creates such rings and the restore helper takes them from it. An SQPOLL thread
//! would submit whatever is queued, even in a vessel, so its ring migrates only with an empty submission queue. The
//! program is told that the thread sleeps, and wakes it.

pub(crate) mod codec;
mod features;
pub(crate) mod resource;
pub(crate) mod restore;
