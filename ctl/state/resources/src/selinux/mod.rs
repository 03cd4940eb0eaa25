// SPDX-License-Identifier: GPL-2.0
//! SELinux contexts of threads, sockets, pipes, ptys and runtime files. Those of copied files are among their xattrs.
//!
//! Vessels run in the agent's domain, and all that they create has its context until it is relabelled here. Open file
//! descriptions and System V IPC objects cannot be relabelled, so `packaging/pmig.cil` lets every domain use the agent's.

mod capture;
mod check;
mod contexts;
pub(crate) mod resource;
mod restore;
