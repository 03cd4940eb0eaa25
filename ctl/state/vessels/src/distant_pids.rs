// SPDX-License-Identifier: GPL-2.0
//! Chooses the PIDs of helpers that exist while the processes still run, and fork.

use crate::plan;
use pmig_image::tree::Tree;
use pmig_sys::process;
use pmig_sys::procfs::system;
use std::collections::HashSet;

/// PIDs half the range away from those of the tree, which its new tasks are least likely to need.
#[derive(Debug)]
pub struct DistantPids {
    next: u32,
    limit: u32,
    needed: HashSet<u32>,
}

impl DistantPids {
    pub fn new(tree: &Tree) -> Self {
        let needed: HashSet<u32> = plan::numbers(tree).into_iter().collect();
        let limit = system::sysctl("kernel/pid_max").unwrap_or(1 << 15) as u32;
        let next = needed.iter().max().map_or(0, |last| last % limit) + limit / 2;
        Self {
            next,
            limit,
            needed,
        }
    }

    /// Returns a free one, or 0 for any.
    pub fn take(&mut self) -> u32 {
        let mut all = (self.next..self.next + self.limit).map(|pid| pid % self.limit);
        let pid = all.find(|pid| !self.needed.contains(pid) && !process::is_pid_allocated(*pid));
        self.next = pid.unwrap_or(0) + 1;
        pid.unwrap_or(0)
    }
}
