// SPDX-License-Identifier: GPL-2.0
//! Connections between the members of a group, and the addresses that they share.
//!
//! The module captures each member alone, and reports these peers as outside its tree. The source agent finds them in the
//! other members. Each end of a TCP connection is then restored like any other. Both ends of a unix connection are created
//! by one member, which passes one to its sibling.

pub mod addresses;
pub mod capture;
pub mod census;
mod inet;
pub mod remnant;
pub(crate) mod resource;
mod unix;
pub mod unix_diag;
