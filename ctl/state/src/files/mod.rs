// SPDX-License-Identifier: GPL-2.0
//! `--copy-files`: copies the files that the destination lacks, as block deltas.
//!
//! Most blocks are sent before the freeze. The processes are restored with the staged files open, and these get their
//! final names at the thaw. `docs/dev/protocol.md` describes the exchange.

pub mod blocks;
pub(crate) mod build_ids;
pub mod chattr;
pub(crate) mod databases;
pub mod deltas;
pub mod digests;
pub(crate) mod directories;
pub(crate) mod held;
pub(crate) mod host_path;
pub(crate) mod identity;
pub(crate) mod manifest;
pub(crate) mod nodes;
pub(crate) mod plan;
pub(crate) mod shmem_log;
mod sqlite_memory;
pub mod staging;
pub mod stale_copies;
pub(crate) mod stamp;
pub mod stream;
mod temporary_directories;
pub(crate) mod temporary_files;
pub mod trees;
pub(crate) mod xattrs;
