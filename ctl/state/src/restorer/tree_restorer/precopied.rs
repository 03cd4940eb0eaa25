// SPDX-License-Identifier: GPL-2.0
//! The part of a restore that is done during pre-copy.

use crate::restorer::tree_restorer::TreeRestorer;
use pmig_host::error::VesselError;
use pmig_image::shmem::Inode;
use pmig_image::tree::Tree;
use pmig_memory::staged::StagedMemory;
use pmig_wire::mm::Vma;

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

    /// Returns the mappings that the process at `index` has got with a staged address space, if it has.
    pub fn staged_mappings(&self, index: usize) -> Option<&[Vma]> {
        self.staged_vmas.get(&index).map(Vec::as_slice)
    }
}
