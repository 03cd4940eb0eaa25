// SPDX-License-Identifier: GPL-2.0

//! io_uring instances.

mod capture;
mod restore;

pub(crate) use capture::add_registered;
pub(crate) use capture::capture;
pub(crate) use restore::restore_credentials;
pub(crate) use restore::restore_data;
pub(crate) use restore::restore_group;
pub(crate) use restore::restore_ring;
