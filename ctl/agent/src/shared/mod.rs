// SPDX-License-Identifier: GPL-2.0
//! The tables that an agent's threads share. They are fields of `Agent`, and so below all that uses one.

pub(crate) mod checkpoints;
pub(crate) mod cluster;
pub(crate) mod doubt;
pub(crate) mod folder;
pub(crate) mod postcopy;
pub(crate) mod thaw_barrier;
