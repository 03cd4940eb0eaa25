// SPDX-License-Identifier: GPL-2.0

//! Open files and file descriptor tables. Other resources refer to open files by the IDs that [`Files`] assigns.

mod capture;

pub(crate) use capture::Files;
