// SPDX-License-Identifier: GPL-2.0
//! What pre-copy has put in place on the destination.

use crate::staging::vessels::StagingVessels;
use pmig_resources::ghost_files::precopied_shmem::PrecopiedShmem;

/// Memory that pre-copy has put in place. A restorer that replaces another takes it over.
#[derive(Debug, Default)]
pub struct StagedMemory {
    /// The private memory, if any is staged.
    pub vessels: Option<StagingVessels>,
    /// The shared memory.
    pub shmem: PrecopiedShmem,
}

impl StagedMemory {
    /// Returns whether it has the private memory of the process with this PID on the source.
    pub fn holds(&self, pid: u32) -> bool {
        self.vessels
            .as_ref()
            .is_some_and(|vessels| vessels.holds(pid))
    }

    /// Returns whether another restorer can still take all of it over.
    pub fn is_intact(&self) -> bool {
        !self.vessels.as_ref().is_some_and(StagingVessels::has_given)
    }
}
