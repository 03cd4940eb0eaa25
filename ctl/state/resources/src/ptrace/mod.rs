// SPDX-License-Identifier: GPL-2.0
//! Tracers and their tracees.

pub(crate) mod resource;
pub(crate) mod restore;
