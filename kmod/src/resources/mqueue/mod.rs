// SPDX-License-Identifier: GPL-2.0

//! POSIX message queues.

mod capture;

pub(crate) use capture::capture;
