// SPDX-License-Identifier: GPL-2.0
//! Tracers and their tracees.

pub mod resource;
pub mod restore;
