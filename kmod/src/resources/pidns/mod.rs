// SPDX-License-Identifier: GPL-2.0

//! PIDs in nested PID namespaces.

mod capture;

pub(crate) use capture::capture;
