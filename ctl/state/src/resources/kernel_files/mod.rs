// SPDX-License-Identifier: GPL-2.0
//! Open files of procfs, sysfs and other pseudo file systems.

pub mod capture;
pub mod restore;
