// SPDX-License-Identifier: GPL-2.0
//! File locks and leases.
//!
//! A `flock` or OFD lock lasts as long as its open file, which a mapping alone can keep. The module captures such
//! locks, and the vessel takes them before it closes the file descriptors of the fdstore.

pub(crate) mod capture;
pub(crate) mod resource;
pub mod restore;
mod scope;
pub(crate) mod validate;
