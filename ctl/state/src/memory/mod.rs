// SPDX-License-Identifier: GPL-2.0
//! Transfers the contents of memory: stop-and-copy, pre-copy, post-copy and flush.

pub(crate) mod contents;
pub(crate) mod cow;
pub mod digests;
pub mod fragmentation;
pub mod page_cache;
pub mod page_store;
pub mod postcopy;
pub mod precopy;
pub mod shmem;
pub mod staged;
pub mod staging;
pub mod strategy;
