// SPDX-License-Identifier: GPL-2.0
//! cgroup v2 subtrees that belong to the processes.

pub mod capture;
pub mod image;
pub mod prepare;
pub mod restore;
