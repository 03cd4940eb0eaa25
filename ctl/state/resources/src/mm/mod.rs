// SPDX-License-Identifier: GPL-2.0
//! The address space: VMAs, guard regions and protection keys.
//!
//! Guard regions are found with `PAGEMAP_SCAN`, and installed after the pages, since a guard discards the pages that it
//! covers. A vessel first allocates all protection keys, so that the kernel takes none too early and mappings can get
//! keys that the program has freed. It then assigns them, lets the kernel take its execute-only key, and frees the
//! rest. Guards and keys are set once all processes exist, so that no child inherits them.

pub mod guard_regions;
pub mod pkeys;
pub(crate) mod resource;
pub mod restore;
pub(crate) mod validate;
