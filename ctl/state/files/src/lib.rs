// SPDX-License-Identifier: GPL-2.0
//! The identity of files, the [`undo_log`], and `--copy-files`, which copies the files that the destination lacks as block deltas.
//!
//! Most blocks are sent before the freeze. The processes are restored with the staged files open, and these get their
//! final names at the thaw. `docs/dev/protocol.md` describes the exchange.
#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "public only between the layers of the state")]

// Each paragraph is a floor, which imports only from those before it.
pub mod undo_log;

// These import each other.
pub mod blocks;
pub mod build_ids;
pub mod chattr;
mod database_memory;
pub mod databases;
pub mod deltas;
pub mod digests;
pub mod directories;
pub mod held;
pub mod host_path;
pub mod identity;
pub mod manifest;
pub mod nodes;
pub mod plan;
pub mod shmem_log;
pub mod staging;
pub mod stale_copies;
pub mod stamp;
pub mod stream;
mod tdb;
mod temporary_directories;
pub mod temporary_files;
pub mod trees;
pub mod xattrs;
