// SPDX-License-Identifier: GPL-2.0
//! The network namespace of the processes: devices, addresses, routes and nftables.
//!
//! The configuration is captured as the kernel's own netlink messages, and restored by replaying them. To prove that it
//! is complete, the source builds a namespace from it, dumps that too, and refuses the migration if the dumps differ.
//!
//! A veth pair is recreated on the destination. Its host end joins the bridge of the same name only when the processes
//! run there, and the source deletes its own. So no address is in use twice, and peers hear from one host at a time.

pub mod capture;
pub(crate) mod codec;
pub(crate) mod configuration;
pub mod devices;
pub mod nftables;
pub mod prepare;
pub(crate) mod resource;
pub mod undo;
