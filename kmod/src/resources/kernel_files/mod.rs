// SPDX-License-Identifier: GPL-2.0

//! Open files of procfs, sysfs and cgroup2.

mod capture;
mod restore;

pub(crate) use capture::capture;
pub(crate) use restore::restore_opener;
pub(crate) use restore::restore_text;
