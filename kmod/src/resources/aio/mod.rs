// SPDX-License-Identifier: GPL-2.0

//! Linux AIO contexts (`io_setup`) and their completion rings.
//!
//! The kernel keeps a ring's tail and its free slots to itself, so the module restores them. If a thread has reaped
//! some events and waits for more, they are put back into the ring, so that its call restarts and loses none.

mod capture;
mod restore;

pub(crate) use capture::capture;
pub(crate) use restore::restore_context;
pub(crate) use restore::restore_events;
