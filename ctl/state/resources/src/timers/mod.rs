// SPDX-License-Identifier: GPL-2.0
//! POSIX timers and interval timers.
//!
//! The module captures them, because only the kernel knows their exact expiry. Timers keep running during the freeze.
//! The time namespace keeps absolute times valid, so an expiry during the migration is counted once, on the
//! destination.

pub(crate) mod clock;
pub mod restore;
