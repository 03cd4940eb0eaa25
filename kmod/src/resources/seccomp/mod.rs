// SPDX-License-Identifier: GPL-2.0

//! Seccomp modes and filters.
//!
//! Each filter is captured once, as its classic BPF program and its parent. The kernel's own functions check, convert
//! and compile it on the destination. The action cache is recomputed, and the capture compares that computation with
//! the kernel's.
//!
//! Filters run again for a restarted system call, as after any signal. If they forbid `restart_syscall()`, the freeze
//! itself could be fatal, so the original call is restarted instead (`kx/call.rs`).

mod capture;
mod restore;

pub(crate) use capture::capture;
pub(crate) use restore::restore_filter;
pub(crate) use restore::restore_thread;
pub(crate) use restore::Filters;
