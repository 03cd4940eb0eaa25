// SPDX-License-Identifier: GPL-2.0
//! What the resources of a tree need of the restore helper.

use crate::engine::fdstore::SPARE;
use pmig_vessels::batch::BATCH;
use std::collections::HashSet;
use std::path::Path;

/// What a proxy must have from its start.
#[derive(Clone, Copy, Debug)]
pub struct ProxyNeeds {
    /// The PID that keeps `getppid()` from changing, or 0 for any.
    pub pid: u32,
    /// Whether the processes inherit their controlling terminal from it.
    pub has_terminal: bool,
}

/// The sum of those needs.
#[derive(Debug, Default)]
pub struct Needs {
    /// IDs of open files that are in use without a file descriptor or a mapping.
    pub(crate) held_files: HashSet<u32>,
    /// The highest fd that the processes use.
    pub(crate) last_fd: u32,
    /// File descriptors that the restore helper holds at once.
    pub(crate) fds: usize,
    /// A lower bound of its `RLIMIT_NOFILE`.
    pub(crate) fd_limit: u64,
    /// Temporary helper processes.
    pub helpers: usize,
    /// Set if its parent becomes the proxy.
    pub proxy: Option<ProxyNeeds>,
    /// The pty indices that must be free in its devpts instance.
    pub ptys: Vec<u32>,
    /// Whether the processes must be restored one after another.
    pub is_sequential: bool,
}

impl Needs {
    /// Returns the first fd of the fdstore, above all that the processes use. Temporary file descriptors take the lowest fds.
    pub(crate) fn scratch(&self) -> u32 {
        // The kernel copies a table in units of 64 fds (`sane_fdtable_size()`, fs/file.c).
        (self.last_fd | 63).saturating_add(1)
    }

    /// Returns the `RLIMIT_NOFILE` of the restore helper.
    pub fn limit(&self) -> u64 {
        let fds = self.fds.saturating_add(SPARE + 2 * BATCH);
        u64::from(self.scratch())
            .saturating_add(fds as u64)
            .max(self.fd_limit)
    }

    /// Returns a pty index that is in use on this host.
    pub fn taken_pty(&self) -> Option<u32> {
        self.ptys
            .iter()
            .copied()
            .find(|index| Path::new(&format!("/dev/pts/{index}")).exists())
    }
}
