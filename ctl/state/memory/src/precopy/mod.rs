// SPDX-License-Identifier: GPL-2.0
//! Pre-copy: sends memory while the processes still run.
//!
//! Soft-dirty bits cannot be read and cleared in one step, so between two rounds the processes are frozen for one pass
//! over their page tables (`PAGEMAP_SCAN`, `clear_refs`). A page that is dirtied again before its turn is left to the
//! next round. The module's write tracker corrects the bits:
//!
//! - A page is clean if it is still write-protected and was not invalidated.
//! - Whatever may have lost its bit is dirty; [`dirty_tracking`] lists the ways.
//! - After a foreign write to `clear_refs`, the whole process is sent again.
//! - Transparent huge pages are mapped by PTEs, so that one write dirties one small page. A large process keeps those
//!   that it does not write to, which makes each pass 512 times shorter. An abort collapses them again.
//!
//! DMA bypasses the page tables, so the module dirties pinned pages itself. io_uring workers write while their process
//! is frozen, so its bits are cleared only once. A process is not pre-copied if it is stopped, has `clear_refs` open,
//! or reads a network file system with `O_DIRECT`, which pins nothing. See [`failures`].
//! Nor is it after an `execve`, without its main thread, or if the destination has too little free memory.
//!
//! Pages are compressed with zstd, and duplicates sent once, if a sample of the first batch predicts that this saves a
//! fifth of the time. Below 100 Mbit/s later batches are sampled too. Tracking makes the next write to a shared mapping
//! fault, which updates the file's mtime.

pub(crate) mod dirty_tracking;
pub mod failures;
pub mod order;
pub mod receive;
pub mod rounds;
