// SPDX-License-Identifier: GPL-2.0
//! What resources and drivers share: the [`resource::Resource`] trait, and the fdstore.

pub(crate) mod cause;
pub mod deferred_close;
pub mod demands;
pub(crate) mod fd_passing;
pub mod fdstore;
pub mod needs;
pub(crate) mod obstacles;
pub(crate) mod prelude;
pub mod proxy;
pub mod rendezvous;
pub mod resource;
pub mod stage;
pub(crate) mod states;
pub mod task;
