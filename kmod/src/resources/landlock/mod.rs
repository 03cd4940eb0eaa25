// SPDX-License-Identifier: GPL-2.0

//! Landlock domains of tasks and open files.

mod capture;
mod restore;

pub(crate) use capture::capture;
pub(crate) use restore::restore_domain;
pub(crate) use restore::restore_file;
