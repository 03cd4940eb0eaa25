// SPDX-License-Identifier: GPL-2.0
//! The UTS, IPC, cgroup, user and PID namespaces of the whole tree.
//!
//! An IPC or network namespace that only the tree uses migrates with its sysctls and all its objects. The restore
//! helper creates the UTS and cgroup namespaces. No system call moves a multithreaded process into a user namespace,
//! and a vessel needs the host's privileges while it is built. So the agent creates the namespace with the same ID
//! maps, and the module moves the frozen threads into it.
//!
//! A PID namespace migrates with its init, if all its processes descend from that. The init's vessel comes first and
//! clones the restore helper with `CLONE_FILES`, so it shares the fdstore like all others. It reaps the temporary
//! helpers.

pub mod capture;
pub mod census;
pub(crate) mod codec;
pub(crate) mod resource;
pub mod restore;
pub mod users;
