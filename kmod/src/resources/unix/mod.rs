// SPDX-License-Identifier: GPL-2.0

//! Unix sockets.

mod capture;
mod restore;

pub(crate) use capture::add_in_flight;
pub(crate) use capture::capture;
pub(crate) use restore::restore_peer;
