// SPDX-License-Identifier: GPL-2.0
//! Parent directories that the destination creates for sockets, FIFOs and ghost files.

pub(crate) mod capture;
pub(crate) mod restore;
