// SPDX-License-Identifier: GPL-2.0
//! Docker containers.
//!
//! Docker has no call that restores a container from another host, and none that chooses an ID or an address on the
//! default bridge. So the destination [creates](create) one with the same name and configuration, and starts it through a
//! [shim](shim) whose `runc` is pmig's wrapper. The [log](crate::container::log) is copied, and so is an [image](image) that it lacks. A
//! client in the foreground [stays attached](crate::lifecycle::attach).

mod api;
mod clients;

mod create;
pub(crate) mod engine;
mod foreground;
pub(crate) mod image;
mod inspect;
mod kept;
mod layer;
mod networks;
mod provisions;
pub mod shared_volumes;
pub(crate) mod shim;
