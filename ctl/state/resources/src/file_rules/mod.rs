// SPDX-License-Identifier: GPL-2.0
//! Files that their size and mtime do not identify: logs, caches of the host, equal copies, and what a service has in `/run`.
//! Also the positions in directories.

pub mod capture;
pub mod create;
pub mod listing;
pub(crate) mod resource;
pub mod runtime_files;
pub mod shared_memory;
