// SPDX-License-Identifier: GPL-2.0

//! NUMA memory policies.

mod capture;

pub(crate) use capture::of_files;
pub(crate) use capture::of_thread;
