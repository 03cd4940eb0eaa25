// SPDX-License-Identifier: GPL-2.0

//! Process-wide state: identity, resource limits, namespaces, job control and zombie children.

mod capture;
mod restore;

pub(crate) use capture::describe;
pub(crate) use capture::describe_without_memory;
pub(crate) use restore::restore_process;
pub(crate) use restore::restore_zombie;
