// SPDX-License-Identifier: GPL-2.0
//! The programs that supervise processes. Each is an adapter of [`runtime::Runtime`].
#![forbid(unsafe_code)]

pub mod bwrap;
pub mod compose;
pub mod container;
pub mod docker;
mod incus;
pub mod lxc;
pub mod podman;
pub mod runtime;
pub mod systemd;
pub mod targets;
