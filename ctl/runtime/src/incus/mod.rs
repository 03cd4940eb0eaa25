// SPDX-License-Identifier: GPL-2.0
//! Incus, which runs its containers with [LXC](crate::lxc).

mod api;
mod create;
pub(crate) mod engine;
mod instance;
mod networks;
pub(crate) mod pools;
