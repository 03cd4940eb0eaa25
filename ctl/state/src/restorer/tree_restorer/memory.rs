// SPDX-License-Identifier: GPL-2.0
//! The steps of the fork plan in which processes get their mappings.

use crate::restorer::prebuild::mappings;
use crate::restorer::process;
use crate::restorer::tree_restorer::are_independent;
use crate::restorer::tree_restorer::TreeRestorer;
use pmig_host::error::VesselError;
use pmig_image::tree::Tree;
use pmig_resources::mm;
use pmig_resources::registry::stage;
use pmig_vessels::fork_planner::model::Step;
use pmig_wire::record::Kind;
use std::os::fd::OwnedFd;

impl TreeRestorer {
    /// Creates the mappings of the next process and returns its index; its pages can then be received. Returns `None`
    /// when all processes are done.
    pub fn fill(&mut self, tree: &Tree) -> Result<Option<usize>, VesselError> {
        let Some(Step::Fill(index)) = self.steps.pop_front() else {
            return Ok(None);
        };
        if !self.mapped.remove(&index) {
            stage!(RestoreUnmapped).try_for_each(|run| run(tree, &mut self.context(), index))?;
            self.map(tree, &[index])?;
        }
        Ok(Some(index))
    }

    /// Like [`Self::fill`], but maps all processes that are due at once. This is not for post-copy: khugepaged could fill in the
    /// missing pages of those that wait for their turn.
    pub fn fill_in_parallel(&mut self, tree: &Tree) -> Result<Option<usize>, VesselError> {
        if self.mapped.is_empty() {
            let due = self.steps.iter().map_while(|step| match step {
                Step::Fill(index) => Some(*index),
                _ => None,
            });
            let due: Vec<usize> = due.collect();
            if due.len() > 1 && are_independent(tree, &self.needs) {
                self.map(tree, &due)?;
                self.mapped.extend(due);
            }
        }
        self.fill(tree)
    }

    fn map(&self, tree: &Tree, indices: &[usize]) -> Result<(), VesselError> {
        let Self {
            prebuilt,
            staged_vmas,
            store,
            ..
        } = self;
        self.for_each(tree, indices.iter().copied(), |vessel, index| {
            let image = tree.processes.get(index);
            let image = image.ok_or(VesselError::Incomplete(Kind::Process))?;
            let premapped = prebuilt.mappings.get(&image.host_pid());
            let premapped = premapped.map(|vmas| mappings::kept(vmas, &prebuilt.file_ids, image));
            let staged = staged_vmas.get(&index).map_or(&[][..], Vec::as_slice);
            process::fill(
                vessel,
                tree,
                image,
                store,
                staged,
                premapped.unwrap_or_default(),
            )
        })
    }

    /// Disables transparent huge pages for the process at `index` until [`TreeRestorer::supply`].
    pub fn hold_huge_pages(&self, index: usize) -> Result<(), VesselError> {
        mm::restore::hold_huge_pages(self.node(index)?)
    }

    /// Has `register` set up post-copy for a process. Transparent huge pages stay disabled until `register` returns: before the mappings are
    /// registered, khugepaged would fill the missing pages with zeros.
    pub fn supply_to<T>(
        &self,
        tree: &Tree,
        index: usize,
        register: impl FnOnce(OwnedFd) -> T,
    ) -> Result<T, VesselError> {
        let image = tree.processes.get(index);
        let image = image.ok_or(VesselError::Incomplete(Kind::Process))?;
        let registered = register(mm::restore::supply(self.node(index)?)?);
        mm::restore::choose(self.node(index)?, image).map(|()| registered)
    }

    /// Continues with the next process. If this one [forks others](Self::is_maker), its pages must have arrived.
    pub fn filled(&mut self, tree: &Tree) -> Result<(), VesselError> {
        self.advance(tree)
    }
}
