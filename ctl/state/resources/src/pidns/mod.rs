// SPDX-License-Identifier: GPL-2.0
//! PID namespaces nested in that of the tree.
//!
//! Records identify each process by its PID in the namespace of the root process, where all are visible. `InnerNumbers`
//! records add its PIDs in deeper namespaces, and `clone3(set_tid)` sets them all. A vessel refers to other processes
//! by the PIDs of its own namespace. A process group from an outer namespace has no ID there, so it can only be
//! inherited at fork.

pub(crate) mod codec;
pub(crate) mod resource;
pub mod restore;
