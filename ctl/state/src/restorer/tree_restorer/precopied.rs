// SPDX-License-Identifier: GPL-2.0
//! The part of a restore that is done during pre-copy.

use crate::restorer::tree_restorer::TreeRestorer;
use pmig_host::error::VesselError;
use pmig_image::shmem::Inode;
use pmig_image::tree::Tree;
use pmig_memory::staged::StagedMemory;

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
