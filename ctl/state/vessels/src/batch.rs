// SPDX-License-Identifier: GPL-2.0
//! Batches system calls of the restore helper into one list. A round trip to the helper for each file would cost more
//! than the calls themselves.

use crate::syscall_list::Call;
use crate::syscall_list::List;

/// Number of files, or pairs of files, created by one list. Each needs additional file descriptors while the list runs.
pub const BATCH: usize = 256;

/// Queued system calls.
#[derive(Debug, Default)]
pub struct Batch {
    pub list: List,
    /// IDs of open files, each with the call that returns its fd.
    pub kept: Vec<(u32, Call)>,
    pub count: usize,
}
