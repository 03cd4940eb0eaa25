// SPDX-License-Identifier: GPL-2.0

//! Per-thread state: registers, signal masks, rseq and interrupted system calls.

mod capture;
mod restore;

pub(crate) use capture::capture;
pub(crate) use capture::io_contexts;
pub(crate) use capture::survey;
pub(crate) use restore::restore_dispatch;
pub(crate) use restore::restore_ended;
pub(crate) use restore::restore_io_context;
pub(crate) use restore::restore_registers;
pub(crate) use restore::restore_restart;
pub(crate) use restore::restore_segment;
pub(crate) use restore::restore_thread;
