// SPDX-License-Identifier: GPL-2.0
//! What resources and drivers share: the [`resource::Resource`] trait, and the fdstore.

pub(crate) mod cause;
pub(crate) mod demands;
pub(crate) mod fd_passing;
pub(crate) mod fdstore;
pub(crate) mod needs;
pub(crate) mod obstacles;
pub(crate) mod prelude;
pub mod proxy;
pub mod rendezvous;
pub(crate) mod resource;
pub mod stage;
pub(crate) mod states;
pub(crate) mod task;
