// SPDX-License-Identifier: GPL-2.0
//! The mount namespace of the processes.
//!
//! The source describes how it differs from the host's, by paths that every host has. The destination repeats those
//! mounts in the namespace in which the vessels are created. A private mount, such as a tmpfs or the directory behind
//! `PrivateTmp=`, becomes a tmpfs whose files are copied, open or not. For another root directory the destination
//! mounts the same directory or a tmpfs copy of it, calls `pivot_root`, and mounts the rest inside.
//!
//! Paths in an image are as the processes see them. Agent threads resolve them in a copy of the namespace that has the
//! host's `/proc` and `/sys` ([`pmig_host::view`]), and reach the host through `/proc/self/root`.

pub mod binds;
pub mod capture;
pub(crate) mod codec;
pub mod container;
pub(crate) mod contents;
mod dynamic_user;
pub mod nodes;
pub(crate) mod overlay;
pub(crate) mod resource;
pub mod restore;
pub mod saved_binds;
pub(crate) mod xattrs;
