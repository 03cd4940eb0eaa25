// SPDX-License-Identifier: GPL-2.0

//! Credentials: UIDs, GIDs, capabilities and securebits.

mod capture;

pub(crate) use capture::capture;
