// SPDX-License-Identifier: GPL-2.0
//! hugetlbfs files and the huge page pool.
//!
//! The destination's pool is checked before the freeze. Private huge pages are sent like other memory, but the first
//! page of each is sent even if it is zero, because having the huge page at all is state.
//!
//! Shared huge pages are files to the kernel, and are sent as files. Only the module can tell their populated ranges
//! and reservations. hugetlbfs has no `write`, so the destination calls `fallocate` and fills them through a mapping. A
//! named file is never assumed to match the destination's, because writes through a mapping do not change its times.

pub(crate) mod check;
pub(crate) mod codec;
pub(crate) mod resource;
