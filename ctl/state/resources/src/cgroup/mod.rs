// SPDX-License-Identifier: GPL-2.0
//! cgroup v2 subtrees that belong to the processes.
//!
//! Each vessel enters its cgroup before it has memory, so that the memory is charged there. Limits are applied last.

pub(crate) mod capture;
pub(crate) mod codec;
pub mod filters;
pub mod prepare;
pub(crate) mod resource;
pub mod restore;
