// SPDX-License-Identifier: GPL-2.0

//! Login UIDs and audit session IDs.

mod capture;
mod restore;

pub(crate) use capture::capture;
pub(crate) use restore::restore_login;
