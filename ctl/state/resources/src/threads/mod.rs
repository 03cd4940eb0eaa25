// SPDX-License-Identifier: GPL-2.0
//! Threads: credentials, scheduling, signals and CPU settings.
//!
//! A leader that has exited while other threads run has released its mm, files, `fs_struct` and namespaces, so
//! process-wide state is read from the first live thread, also in procfs. On the destination the leader takes on its
//! name, credentials and scheduling, and exits again. It does so before its children set their parent-death signals and
//! before the last freeze, so the module finds the same kind of process on both hosts. The module restores its exit
//! status and resource usage.

pub mod affinity;
pub(crate) mod amx;
pub mod capture;
pub(crate) mod check;
pub(crate) mod cpu_settings;
pub(crate) mod credentials;
mod keyrings;
pub(crate) mod resource;
pub mod restore;
pub(crate) mod validate;
