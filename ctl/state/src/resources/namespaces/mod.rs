// SPDX-License-Identifier: GPL-2.0
//! The UTS, IPC, cgroup, user and PID namespaces of the whole tree.

pub mod capture;
pub mod image;
pub mod prepare;
pub mod restore;
