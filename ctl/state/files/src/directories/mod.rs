// SPDX-License-Identifier: GPL-2.0
//! Parent directories that the destination creates for sockets, FIFOs and ghost files.

pub mod capture;
pub mod restore;
