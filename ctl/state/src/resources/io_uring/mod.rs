// SPDX-License-Identifier: GPL-2.0
//! io_uring instances.

pub mod image;
pub mod restore;
