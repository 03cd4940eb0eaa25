// SPDX-License-Identifier: GPL-2.0
//! POSIX message queues.

pub mod capture;
pub mod image;
pub mod restore;
