// SPDX-License-Identifier: GPL-2.0

//! Interval timers and POSIX timers.

mod capture;
mod restore;

pub(crate) use capture::capture;
pub(crate) use restore::restore_interval_timer;
pub(crate) use restore::restore_timer;
