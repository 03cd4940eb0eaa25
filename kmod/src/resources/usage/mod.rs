// SPDX-License-Identifier: GPL-2.0

//! Resource usage counters: CPU time, page faults, context switches and I/O.

mod capture;
mod restore;

pub(crate) use capture::capture;
pub(crate) use restore::restore_process;
pub(crate) use restore::restore_thread;
