// SPDX-License-Identifier: GPL-2.0

//! The layout of the address space. Page contents go through [`crate::stream`].

mod capture;
mod restore;

pub(crate) use capture::capture;
pub(crate) use capture::vvar;
pub(crate) use restore::restore_memory;
