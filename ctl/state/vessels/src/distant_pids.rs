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
        let pid = all.find(|pid| self.is_free(*pid));
        self.next = pid.unwrap_or(0) + 1;
        pid.unwrap_or(0)
    }

    /// Returns a free one besides `other` that [`Self::take`] comes to last, or 0 for any. That does not see the PIDs in a
    /// new namespace.
    pub fn last(&self, other: u32) -> u32 {
        let all = (self.next..self.next + self.limit).map(|pid| pid % self.limit);
        let mut free = all.filter(|pid| ![0, other].contains(pid) && self.is_free(*pid));
        free.next_back().unwrap_or(0)
    }

    fn is_free(&self, pid: u32) -> bool {
        !self.needed.contains(&pid) && !process::is_pid_allocated(pid)
    }
}
