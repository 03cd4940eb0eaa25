// SPDX-License-Identifier: GPL-2.0

//! Landlock domains of tasks and open files.
//!
//! Landlock must be the first LSM, as it is in Debian's kernel.

mod capture;
mod restore;

pub(crate) use capture::capture;
pub(crate) use capture::capture_task;
pub(crate) use restore::restore_domain;
pub(crate) use restore::restore_file;
