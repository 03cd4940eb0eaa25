// SPDX-License-Identifier: GPL-2.0
//! Transfers the contents of memory: stop-and-copy, pre-copy, post-copy and flush.
#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "public only between the layers of the state")]

// These import each other.
pub mod contents;
pub mod cow;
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
