// SPDX-License-Identifier: GPL-2.0
//! Where provided buffers are unsupported, a ring that has any is refused for its registrations.

use super::context::RingGuard;
use super::memory::Region;
use super::RingRef;
use crate::kx::prelude::*;
use crate::kx::task::Task;
use pmig_wire::io_uring::RingGroup;

impl RingGuard<'_> {
    pub(super) fn group_region(&self, _: u32) -> Option<Region<'_>> {
        None
    }
}

impl RingRef<'_> {
    pub(crate) fn next_group(self, _: &Task, _: u32) -> Option<(RingGroup, usize)> {
        None
    }

    pub(crate) fn read_list(self, _: u32, _: &mut [u8]) -> usize {
        0
    }

    pub(crate) fn restore_group(self, _: &RingGroup, _: &[u8]) -> Result {
        Err(EOPNOTSUPP)
    }
}
