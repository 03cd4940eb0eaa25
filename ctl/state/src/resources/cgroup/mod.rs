// SPDX-License-Identifier: GPL-2.0
//! cgroup v2 subtrees that belong to the processes.
//!
//! Each vessel enters its cgroup before it has memory, so that the memory is charged there. Limits are applied last.

pub mod capture;
pub mod codec;
pub mod filters;
pub mod prepare;
pub mod resource;
pub mod restore;
