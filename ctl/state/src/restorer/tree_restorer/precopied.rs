// SPDX-License-Identifier: GPL-2.0
//! The part of a restore that is done during pre-copy.

use crate::image::shmem::Inode;
use crate::image::tree::Tree;
use crate::memory::staging::vessels::StagingVessels;
use crate::resources::mm::precopied_shmem::PrecopiedShmem;
use crate::restorer::tree_restorer::TreeRestorer;
use pmig_host::error::VesselError;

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

impl TreeRestorer {
    /// Returns the staged memory.
    pub fn staged(&mut self) -> &mut StagedMemory {
        &mut self.staged
    }

    /// Writes to a shmem file of `survey`.
    pub fn stage_shmem(
        &mut self,
        survey: &Tree,
        inode: Inode,
        offset: u64,
        bytes: &[u8],
    ) -> Result<(), VesselError> {
        self.staged
            .shmem
            .write((&self.restore_helper, survey), inode, offset, bytes)
    }

    /// Prepares the staged address spaces for their vessels, after the last round.
    pub fn end_staging(&mut self) -> Result<(), VesselError> {
        let vessels = self.staged.vessels.as_mut();
        vessels.map_or(Ok(()), |vessels| vessels.map_stubs(&self.control))
    }

    /// Returns whether the process at `index` has got a staged address space, with all its pre-copied pages.
    pub fn is_staged(&self, index: usize) -> bool {
        self.staged_vmas.contains_key(&index)
    }
}
