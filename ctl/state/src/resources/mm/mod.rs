// SPDX-License-Identifier: GPL-2.0
//! The address space: VMAs, guard regions and protection keys.

pub mod guard_regions;
pub mod pkeys;
pub mod restore;
pub mod validate;
