// SPDX-License-Identifier: GPL-2.0
//! Files that their size and mtime do not identify: logs, caches of the host, equal copies, and what a service has in `/run`.

mod capture;
pub(crate) mod create;
pub(crate) mod listing;
pub(crate) mod resource;
pub mod runtime_files;
mod shared_memory;
#[cfg(test)]
mod tests;
