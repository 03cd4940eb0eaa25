// SPDX-License-Identifier: GPL-2.0

//! Seccomp modes and filters.

mod capture;
mod restore;

pub(crate) use capture::capture;
pub(crate) use restore::restore_filter;
pub(crate) use restore::restore_thread;
pub(crate) use restore::Filters;
