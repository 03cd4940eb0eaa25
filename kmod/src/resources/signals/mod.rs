// SPDX-License-Identifier: GPL-2.0

//! Signal actions and pending signals.

mod capture;
mod restore;

pub(crate) use capture::capture;
pub(crate) use restore::restore_pending;
