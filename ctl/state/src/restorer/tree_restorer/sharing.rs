// SPDX-License-Identifier: GPL-2.0
//! Takes the vessels from the structures that they were cloned with to their own. The module does what no system call can.

use crate::restorer::process;
use crate::restorer::tree_restorer::Sharing;
use crate::restorer::tree_restorer::TreeRestorer;
use pmig_host::error::VesselError;
use pmig_image::parallel;
use pmig_image::tree::Tree;
use pmig_resources::fdtable;
use pmig_resources::locks;
use pmig_resources::mempolicy;
use pmig_resources::registry::stage;
use pmig_sys::procfs::tasks;
use pmig_vessels::fork_planner::model::PlanProcess;
use pmig_vessels::vessel::Vessel;
use pmig_wire::record::Kind;
use std::collections::HashSet;
use std::io;

impl TreeRestorer {
    /// Returns records that the module must get before the next call: they make tasks share their memory, `fs_struct` and
    /// `SEM_UNDO` list. When none is left, it installs the file descriptors and returns `None`. All processes must exist.
    pub fn share_memory(&mut self, tree: &Tree) -> Result<Option<Vec<u8>>, VesselError> {
        if let Some(records) = self.share_next_mm(tree)? {
            return Ok(Some(records));
        }
        if self.sharing == Sharing::Structures {
            self.sharing = Sharing::FdTables;
            let records = tree.shares(|tid| self.any_host_tid(tid));
            let records = records.ok_or(VesselError::Incomplete(Kind::Thread))?;
            if !records.is_empty() {
                return Ok(Some(records));
            }
        }
        if self.sharing == Sharing::FdTables {
            self.end_helpers(tree)?;
            self.complete_files(tree)?;
            fdtable::restore::install(tree, &mut self.context())?;
            self.sharing = Sharing::Installed;
        }
        Ok(None)
    }

    /// Returns the records that give the remaining tasks their fd tables. The module must get them after
    /// [`TreeRestorer::share_memory`] has returned `None`, and before [`TreeRestorer::settle`].
    pub fn shares(&self, tree: &Tree) -> Result<Vec<u8>, VesselError> {
        let (mut pairs, has_pollers) = (
            Vec::new(),
            tree.rings.iter().any(|one| one.poller.is_some()),
        );
        for (index, image) in tree.processes.iter().enumerate() {
            let vessel = self.node(index)?;
            let host_tid = |tid| {
                let found = vessel.host_tid(tid).or_else(|| self.any_host_tid(tid));
                found.ok_or(VesselError::Incomplete(Kind::Thread))
            };
            for (tid, first) in image.fd_table_sharers() {
                pairs.push((host_tid(tid)?, host_tid(first)?));
            }
            // An `SQPOLL` thread was cloned with `CLONE_FILES` too.
            if has_pollers {
                let all =
                    tasks::threads(vessel.pid()).and_then(Iterator::collect::<io::Result<Vec<_>>>);
                let all = all.map_err(VesselError::agent("list the vessel's threads"))?;
                let own = HashSet::<u32>::from_iter(vessel.host_tids());
                let pollers = all.into_iter().filter(|tid| !own.contains(tid));
                pairs.extend(pollers.map(|tid| (tid, vessel.pid())));
            }
        }
        Ok(fdtable::codec::fd_table_records(&pairs))
    }

    /// Returns the host TID of a thread of any process.
    pub(super) fn any_host_tid(&self, tid: u32) -> Option<u32> {
        self.nodes.values().find_map(|vessel| vessel.host_tid(tid))
    }

    /// Ends the temporary helpers.
    fn end_helpers(&mut self, tree: &Tree) -> Result<(), VesselError> {
        // If no other parent exits before the restore helper, a process does that when it installs its fds.
        let is_early = !self.helpers.is_empty()
            || !tree.zombies.is_empty()
            || tree
                .processes
                .iter()
                .any(|image| image.sharing.descriptors.get() != 0);
        let nodes = self.nodes.values().filter(|_| is_early);
        let vessels: Vec<&Vessel> = nodes.chain(self.helpers.values()).collect();
        parallel::map(&vessels, |vessel| vessel.clear_pdeathsig())
            .into_iter()
            .collect::<Result<(), _>>()?;
        for (helper, by) in self.plan.helpers.clone() {
            let vessel = self.vessel(PlanProcess::Helper(helper))?;
            vessel.exit()?;
            self.vessel(by)?.reap(vessel)?;
        }
        self.helpers.clear();
        Ok(())
    }

    /// Does all that needs both the fdstore and the final processes.
    fn complete_files(&mut self, tree: &Tree) -> Result<(), VesselError> {
        let alive = tree.processes.len();
        mempolicy::restore::of_files(&self.restore_helper, tree, &self.store)?;
        stage!(RestoreSessions).try_for_each(|run| run(tree, &mut self.context()))?;
        self.for_each(tree, 0..alive, |vessel, index| {
            process::change_directories(vessel, tree, index, &self.store)
        })?;
        stage!(RestoreLateFiles).try_for_each(|run| run(tree, &mut self.context()))?;
        for index in alive..alive + tree.zombies.len() {
            self.node(index)?.exit()?;
        }
        stage!(RestoreQueues).try_for_each(|run| run(tree, &mut self.context()))?;
        for index in 0..alive {
            locks::restore::take_detached(self.node(index)?, tree, index, &self.store)?;
        }
        stage!(RestoreUninstalled).try_for_each(|run| run(tree, &mut self.context()))
    }
}
