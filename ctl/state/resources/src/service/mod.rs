// SPDX-License-Identifier: GPL-2.0
//! The records of the services that a tree runs as. systemd takes them over, see [`pmig_runtime`].

pub mod activation;
pub(crate) mod codec;
pub mod published_pid;
pub(crate) mod resource;
