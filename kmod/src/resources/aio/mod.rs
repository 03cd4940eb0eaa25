// SPDX-License-Identifier: GPL-2.0

//! Linux AIO contexts (`io_setup`) and their completion rings.

mod capture;
mod restore;

pub(crate) use capture::capture;
pub(crate) use restore::restore_context;
pub(crate) use restore::restore_events;
