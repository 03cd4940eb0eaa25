// SPDX-License-Identifier: GPL-2.0
//! The record of the container that a tree runs as. Its engine recreates it, see [`pmig_runtime`].

pub mod codec;
pub mod deputy;
pub mod etc_files;
pub mod network;
pub mod renumber;
pub(crate) mod resource;
mod streams;
