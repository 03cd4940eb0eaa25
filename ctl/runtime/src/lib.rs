// SPDX-License-Identifier: GPL-2.0
//! The programs that supervise processes. Each is an adapter of [`runtime::Runtime`].
#![forbid(unsafe_code)]

// Each paragraph is a floor, which imports only from those before it.
pub mod container;

pub mod systemd;

mod activation;

pub mod bwrap;
pub mod docker;
pub mod lxc;
pub mod podman;

mod incus;

mod engines;

pub mod compose;
pub mod created;
pub mod targets;

pub mod runtime;

pub mod lifecycle;

pub mod adapters;
