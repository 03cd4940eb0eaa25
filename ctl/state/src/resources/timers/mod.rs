// SPDX-License-Identifier: GPL-2.0
//! POSIX timers and interval timers.

pub mod clock;
pub mod restore;
